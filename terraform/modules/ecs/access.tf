# TLS and tokens. The instance fetches the secret itself, which keeps it out of the Terraform state and the user data.

locals {
  secure = var.access_secret_arn != null

  access_settings = !local.secure ? { "listen.allow_insecure" = "true" } : merge({
    "listen.certificate"      = "/etc/duramen/secrets/node.pem"
    "listen.key"              = "/etc/duramen/secrets/node.key"
    "access.tokens"           = "require"
    "access.admin_token_file" = "/etc/duramen/secrets/admin.token"
    "limits.streams"          = "100000"
    "limits.operation_rate"   = "2000"
    "limits.calls"            = "2000"
    }, !local.clustered ? {} : {
    "peers.certificate" = "/etc/duramen/secrets/peer.pem"
    "peers.key"         = "/etc/duramen/secrets/peer.key"
    "peers.ca"          = "/etc/duramen/secrets/peers-ca.pem"
  })

  access_mounts = local.secure ? [{ sourceVolume = "secrets", containerPath = "/etc/duramen/secrets", readOnly = true }] : []

  access_sources = "${path.module}/../../../deploy/aws/duramen-secrets"
  access_files = !local.secure ? {} : {
    "/usr/local/sbin/duramen-secrets"           = { content = file(local.access_sources), mode = "0755" }
    "/etc/systemd/system/duramen-secrets.timer" = { content = file("${local.access_sources}.timer"), mode = "0644" }
    "/etc/systemd/system/duramen-secrets.service" = {
      content = templatefile("${local.access_sources}.service.tftpl", { arn = var.access_secret_arn, owner = "65532" })
      mode    = "0644"
    }
  }

  access_statements = [for statement in [{
    Sid      = "ReadTheSecret"
    Effect   = "Allow"
    Action   = "secretsmanager:GetSecretValue"
    Resource = var.access_secret_arn
  }] : statement if local.secure]
}
