# The archive bucket, and IAM policies for nodes, expiry, restores and verification.
# Don't reword the policies' descriptions: a changed description makes Terraform replace the policy.

data "aws_partition" "current" {}

locals {
  bucket_arn = "arn:${data.aws_partition.current.partition}:s3:::${var.bucket_name}"
  objects    = "${local.bucket_arn}/${var.prefix}/*"

  # Creating and reading objects requires access to the KMS key. Deleting them does not.
  key_statements = var.kms_key_arn == null ? [] : [
    {
      Sid      = "UseTheKey"
      Effect   = "Allow"
      Action   = ["kms:GenerateDataKey", "kms:Decrypt"]
      Resource = var.kms_key_arn
    }
  ]

  read_statements = [
    {
      Sid      = "Read"
      Effect   = "Allow"
      Action   = "s3:GetObject"
      Resource = local.objects
    },
    {
      Sid       = "List"
      Effect    = "Allow"
      Action    = "s3:ListBucket"
      Resource  = local.bucket_arn
      Condition = { StringLike = { "s3:prefix" = ["${var.prefix}/*"] } }
    },
  ]

  # A hold stops expiry from deleting objects that are being read. Holds lapse on their own, so no delete permission is needed.
  hold_statements = [
    {
      Sid       = "PlaceHolds"
      Effect    = "Allow"
      Action    = "s3:PutObject"
      Resource  = "${local.bucket_arn}/${var.prefix}/holds/*"
      Condition = { Null = { "s3:if-none-match" = "false" } }
    },
  ]

  # A restore branch makes the nodes of the branch that it replaces restart and go back in time.
  never_restore_statements = [
    {
      Sid      = "NeverRestoreClusters"
      Effect   = "Deny"
      Action   = "s3:PutObject"
      Resource = "${local.bucket_arn}/${var.prefix}/branches/*-restore-???.json"
    },
  ]

  # For `expire --extend-locks`. Nobody can shorten a compliance lock, so the condition bounds the damage of a stolen role.
  lock_statements = [for statement in [
    {
      Sid      = "ReadLocks"
      Effect   = "Allow"
      Action   = ["s3:GetBucketObjectLockConfiguration", "s3:GetObjectRetention"]
      Resource = [local.bucket_arn, local.objects]
    },
    {
      Sid       = "ListVersions"
      Effect    = "Allow"
      Action    = "s3:ListBucketVersions"
      Resource  = local.bucket_arn
      Condition = { StringLike = { "s3:prefix" = ["${var.prefix}/*"] } }
    },
    {
      Sid       = "ExtendLocks"
      Effect    = "Allow"
      Action    = "s3:PutObjectRetention"
      Resource  = local.objects
      Condition = { NumericLessThanEquals = { "s3:object-lock-remaining-retention-days" = tostring(var.object_lock_days + 1) } }
    },
  ] : statement if var.object_lock_days > 0]

  node_policy = {
    Version = "2012-10-17"
    Statement = concat(local.read_statements, [
      {
        # With If-None-Match, S3 rejects overwrites. The node can add to the history but can't change it.
        # This includes the holds of stream restores, which are renewed by creating further objects.
        Sid       = "CreateOnly"
        Effect    = "Allow"
        Action    = "s3:PutObject"
        Resource  = local.objects
        Condition = { Null = { "s3:if-none-match" = "false" } }
      },
      {
        # With a deletion marker, a node could make expiry delete a branch's history.
        Sid      = "NeverDeleteBranches"
        Effect   = "Deny"
        Action   = "s3:PutObject"
        Resource = "${local.objects}/deleted.json"
      },
      {
        # Only expiry and `copy` write these objects. With them, a node could block restores, or make expiry delete segments early.
        Sid    = "NeverExpireOrMove"
        Effect = "Deny"
        Action = "s3:PutObject"
        Resource = [
          for key in ["_floors/*", "*/shard-*/expired/*", "*/shard-*/merged/*", "moved.json", "pending.json", "_aborts/*", "_copy/*", "_locks/*"] :
          "${local.bucket_arn}/${var.prefix}/${key}"
        ]
      },
    ], local.never_restore_statements, local.key_statements, local.archive_key_statements.Decrypt, local.archive_key_statements.Encrypt)
  }

  expiry_policy = {
    Version = "2012-10-17"
    Statement = concat(local.read_statements, [
      {
        # Expiry writes the retention horizon, the lists of expired segments, and merged segments.
        Sid       = "CreateOnly"
        Effect    = "Allow"
        Action    = "s3:PutObject"
        Resource  = local.objects
        Condition = { Null = { "s3:if-none-match" = "false" } }
      },
      {
        # This covers only the current version. No policy grants s3:DeleteObjectVersion, so a mistaken deletion can be undone.
        Sid      = "Delete"
        Effect   = "Allow"
        Action   = "s3:DeleteObject"
        Resource = local.objects
      },
    ], local.lock_statements, local.never_restore_statements, local.key_statements, local.archive_key_statements.Decrypt)
  }

  restore_policy = {
    Version   = "2012-10-17"
    Statement = concat(local.read_statements, local.hold_statements, local.key_statements, local.archive_key_statements.Decrypt)
  }

  cluster_restore_policy = {
    Version = "2012-10-17"
    Statement = concat(local.read_statements, local.hold_statements, [
      {
        # The second pattern covers the successors that `hydrate` and `salvage` create, whose names end in a timestamp.
        Sid    = "RestoreTheCluster"
        Effect = "Allow"
        Action = "s3:PutObject"
        Resource = [
          for suffix in ["", "-*????????t??????-??????*"] :
          "${local.bucket_arn}/${var.prefix}/branches/${var.cluster_branch}${suffix}-restore-???.json"
        ]
        Condition = { Null = { "s3:if-none-match" = "false" } }
      },
      {
        # This object makes a second archive an ordinary one. Every other archive has it already.
        Sid       = "DetachTheCopy"
        Effect    = "Allow"
        Action    = "s3:PutObject"
        Resource  = "${local.bucket_arn}/${var.prefix}/archive.json"
        Condition = { Null = { "s3:if-none-match" = "false" } }
      },
      {
        # Before it writes history, the command checks that the store rejects an overwrite.
        Sid       = "CheckTheStore"
        Effect    = "Allow"
        Action    = "s3:PutObject"
        Resource  = "${local.bucket_arn}/${var.prefix}/checks/*"
        Condition = { Null = { "s3:if-none-match" = "false" } }
      },
    ], local.key_statements, local.archive_key_statements.Decrypt)
  }

  verify_policy = {
    Version = "2012-10-17"
    Statement = concat(local.read_statements, local.hold_statements, [
      {
        # The reports of verifications and drills are stored in the archive.
        Sid       = "RecordVerdicts"
        Effect    = "Allow"
        Action    = "s3:PutObject"
        Resource  = "${local.bucket_arn}/${var.prefix}/verdicts/*"
        Condition = { Null = { "s3:if-none-match" = "false" } }
      },
    ], local.key_statements, local.archive_key_statements.Decrypt)
  }
}

resource "aws_s3_bucket" "archive" {
  #checkov:skip=CKV2_AWS_62:Nothing consumes event notifications, and the node reports its own uploads
  #checkov:skip=CKV_AWS_144:Cross-region replication costs extra, so it is left to the operator
  bucket              = var.bucket_name
  object_lock_enabled = var.object_lock_days > 0
  force_destroy       = var.force_destroy
  tags                = var.tags
}

resource "aws_s3_bucket_ownership_controls" "archive" {
  bucket = aws_s3_bucket.archive.id

  rule {
    object_ownership = "BucketOwnerEnforced"
  }
}

resource "aws_s3_bucket_public_access_block" "archive" {
  bucket                  = aws_s3_bucket.archive.id
  block_public_acls       = true
  block_public_policy     = true
  ignore_public_acls      = true
  restrict_public_buckets = true
}

resource "aws_s3_bucket_versioning" "archive" {
  bucket = aws_s3_bucket.archive.id

  versioning_configuration {
    status = "Enabled"
  }
}

resource "aws_s3_bucket_server_side_encryption_configuration" "archive" {
  bucket = aws_s3_bucket.archive.id

  rule {
    bucket_key_enabled = var.kms_key_arn != null

    apply_server_side_encryption_by_default {
      sse_algorithm     = var.kms_key_arn == null ? "AES256" : "aws:kms"
      kms_master_key_id = var.kms_key_arn
    }
  }
}

resource "aws_s3_bucket_lifecycle_configuration" "archive" {
  bucket = aws_s3_bucket.archive.id

  rule {
    id     = "aborted-uploads"
    status = "Enabled"

    filter {
      prefix = ""
    }

    abort_incomplete_multipart_upload {
      days_after_initiation = 1
    }
  }

  # Never expire current objects here. Only Duramen's archive expiry knows which objects a restore still needs.
  rule {
    id     = "old-versions"
    status = "Enabled"

    filter {
      prefix = ""
    }

    noncurrent_version_expiration {
      noncurrent_days = var.old_version_days
    }

    expiration {
      expired_object_delete_marker = true
    }
  }

  depends_on = [aws_s3_bucket_versioning.archive]
}

resource "aws_s3_bucket_object_lock_configuration" "archive" {
  count = var.object_lock_days > 0 ? 1 : 0

  bucket = aws_s3_bucket.archive.id

  rule {
    default_retention {
      mode = var.object_lock_mode
      days = var.object_lock_days
    }
  }

  depends_on = [aws_s3_bucket_versioning.archive]
}

resource "aws_s3_bucket_logging" "archive" {
  count = var.access_log_bucket == null ? 0 : 1

  bucket        = aws_s3_bucket.archive.id
  target_bucket = var.access_log_bucket
  target_prefix = "${var.bucket_name}/"
}

resource "aws_s3_bucket_policy" "archive" {
  bucket = aws_s3_bucket.archive.id

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = concat([
      {
        Sid       = "TlsOnly"
        Effect    = "Deny"
        Principal = "*"
        Action    = "s3:*"
        Resource  = [local.bucket_arn, "${local.bucket_arn}/*"]
        Condition = { Bool = { "aws:SecureTransport" = "false" } }
      },
      {
        # These objects hold the wrapped key of an encrypted archive. A plain archive has none.
        Sid       = "NeverDeleteKeys"
        Effect    = "Deny"
        Principal = "*"
        Action    = ["s3:DeleteObject", "s3:DeleteObjectVersion"]
        Resource  = "${local.bucket_arn}/${var.prefix}/_keys/*"
      },
    ], local.reader_statements, local.writer_statements)
  })

  depends_on = [aws_s3_bucket_public_access_block.archive]
}

resource "aws_iam_policy" "node" {
  name        = "${var.bucket_name}-node"
  description = "A Duramen node: create and read objects of the archive, nothing else"
  policy      = jsonencode(local.node_policy)
  tags        = var.tags
}

resource "aws_iam_policy" "expiry" {
  name        = "${var.bucket_name}-expiry"
  description = "duramen-archiver, where it expires and collects orphans: the one that deletes"
  policy      = jsonencode(local.expiry_policy)
  tags        = var.tags
}

resource "aws_iam_policy" "restore" {
  name        = "${var.bucket_name}-restore"
  description = "duramen-restore where it only reads: list, plan, show, export, verify --dry-run"
  policy      = jsonencode(local.restore_policy)
  tags        = var.tags
}

resource "aws_iam_policy" "cluster_restore" {
  name        = "${var.bucket_name}-cluster-restore"
  description = "duramen-restore cluster: stop the cluster and take it back in time"
  policy      = jsonencode(local.cluster_restore_policy)
  tags        = var.tags
}

resource "aws_iam_policy" "verify" {
  name        = "${var.bucket_name}-verify"
  description = "duramen-restore verify: read the archive and record the verdict in it"
  policy      = jsonencode(local.verify_policy)
  tags        = var.tags
}
