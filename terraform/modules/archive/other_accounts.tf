# Access for roles in other accounts: the copy service of a second archive, and nodes whose own bucket is lost.

locals {
  report_statement = {
    Sid       = "Report"
    Effect    = "Allow"
    Action    = "s3:PutObject"
    Resource  = "${local.bucket_arn}/${var.prefix}/verdicts/copies/*"
    Condition = { Null = { "s3:if-none-match" = "false" } }
  }

  reader_statements = [for statement in concat(local.read_statements, [local.report_statement]) :
    merge(statement, { Sid = "Readers${statement.Sid}", Principal = { AWS = var.reader_arns } }) if length(var.reader_arns) > 0
  ]

  # A bucket policy can't have statements on KMS, so grants replace them.
  writer_statements = [for statement in local.node_policy.Statement :
    merge(statement, { Sid = "Writers${statement.Sid}", Principal = { AWS = var.writer_arns } })
    if length(var.writer_arns) > 0 && startswith(flatten([statement.Action])[0], "s3:")
  ]

  # Neither kind of role creates an archive key, so decryption is enough for those keys.
  granted_keys = concat(
    [for arn in local.archive_key_arns : { arn = arn, operations = ["Decrypt"] }],
    [for arn in var.kms_key_arn[*] : { arn = arn, operations = ["Decrypt", "GenerateDataKey"] }],
  )
  grants = [for pair in setproduct(concat(var.reader_arns, var.writer_arns), local.granted_keys) : merge(pair[1], { role = pair[0] })]
}
