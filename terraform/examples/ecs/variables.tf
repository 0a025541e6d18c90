variable "region" {
  description = "AWS region."
  type        = string
  default     = "eu-central-1"

  validation {
    condition     = can(regex("^[a-z]{2}(-[a-z]+)+-[0-9]+$", var.region))
    error_message = "A region, like eu-central-1."
  }
}

variable "name" {
  description = "Name of the cluster; begins the names of what is made here."
  type        = string
  default     = "duramen"

  validation {
    condition     = can(regex("^[a-z]([a-z0-9-]{0,29}[a-z0-9])?$", var.name))
    error_message = "Up to 31 lower-case letters, digits and hyphens, beginning with a letter and not ending with a hyphen."
  }

  validation {
    condition     = !startswith(var.name, "internal-")
    error_message = "A load balancer's name may not begin with internal-, which AWS keeps for itself."
  }
}

variable "bucket_name" {
  description = "Name of the archive's bucket; unique in the world."
  type        = string

  validation {
    condition     = can(regex("^[a-z0-9][a-z0-9-]{1,61}[a-z0-9]$", var.bucket_name))
    error_message = "A bucket's name has 3 to 63 lower-case letters, digits and hyphens (no dots: TLS wildcards don't cover them)."
  }
}

variable "subnet_id" {
  description = "A private subnet with a way to S3, SSM and EC2 (a NAT gateway or endpoints)."
  type        = string

  validation {
    condition     = can(regex("^subnet-[0-9a-f]+$", var.subnet_id))
    error_message = "The id of a subnet, like subnet-0123456789abcdef0."
  }
}

variable "access_secret_arn" {
  description = "A secret of Secrets Manager with certificates and the first token (terraform/README.md). With it, nodes speak TLS and require tokens."
  type        = string
  default     = null

  validation {
    condition     = var.access_secret_arn == null || can(regex("^arn:[a-z-]+:secretsmanager:[a-z0-9-]+:[0-9]{12}:secret:[A-Za-z0-9/_+=.@-]+$", var.access_secret_arn))
    error_message = "Give the whole ARN of a secret of Secrets Manager, or leave it out."
  }
}

variable "client_cidrs" {
  description = "Networks whose clients may use the node."
  type        = list(string)

  validation {
    condition     = alltrue([for cidr in var.client_cidrs : can(cidrhost(cidr, 0)) && !endswith(cidr, "/0")])
    error_message = "CIDR blocks of private networks, and never the whole internet."
  }
}

variable "operator_cidrs" {
  description = "Networks of Prometheus and of operators."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for cidr in var.operator_cidrs : can(cidrhost(cidr, 0)) && !endswith(cidr, "/0")])
    error_message = "CIDR blocks of private networks, and never the whole internet."
  }
}

variable "alarm_actions" {
  description = "ARNs that alarms go to."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for arn in var.alarm_actions : can(regex("^arn:[a-z-]+:[a-z0-9-]+:[a-z0-9-]*:([0-9]{12})?:.", arn))])
    error_message = "ARNs, such as of an SNS topic."
  }
}

variable "image" {
  description = "The image of deploy/docker/Dockerfile, pinned."
  type        = string

  validation {
    condition     = can(regex("(@sha256:[0-9a-f]{64}|:[A-Za-z0-9_][A-Za-z0-9_.-]*)$", var.image)) && !endswith(var.image, ":latest")
    error_message = "Name a digest, or a tag other than latest: a restarted task must be what was deployed."
  }
}

variable "window_days" {
  description = "How far back restores reach. With it, what no such restore needs is deleted; without, the archive keeps everything."
  type        = number
  default     = null

  validation {
    condition     = var.window_days == null || can(regex("^[1-9][0-9]{0,3}$", var.window_days))
    error_message = "A whole number from 1 to 9999."
  }
}
