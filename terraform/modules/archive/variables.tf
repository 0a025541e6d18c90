variable "bucket_name" {
  description = "Name of the bucket. It is part of the archive URL, so it can't be changed later."
  type        = string

  validation {
    condition     = can(regex("^[a-z0-9][a-z0-9-]{1,61}[a-z0-9]$", var.bucket_name))
    error_message = "The bucket name must be 3 to 63 lower-case letters, digits and hyphens, with no dots. The wildcard TLS certificates of S3 don't cover names with dots."
  }
}

variable "prefix" {
  description = "Key prefix of the archive, without a leading or trailing slash. The policies grant no access outside this prefix."
  type        = string
  default     = "duramen"

  validation {
    condition     = can(regex("^[A-Za-z0-9_-]+(/[A-Za-z0-9_-]+)*$", var.prefix))
    error_message = "The prefix may contain only letters, digits, '-', '_' and single slashes between them. Other characters have a special meaning in IAM policies."
  }
}

variable "kms_key_arn" {
  description = "ARN of a customer-managed KMS key for SSE-KMS. If unset, S3 encrypts with its own keys (SSE-S3)."
  type        = string
  default     = null

  validation {
    condition     = var.kms_key_arn == null || can(regex("^arn:[a-z-]+:kms:[a-z0-9-]+:[0-9]{12}:key/[A-Za-z0-9-]+$", var.kms_key_arn))
    error_message = "The value must be null or the ARN of a KMS key, not of an alias."
  }
}

variable "create_archive_key" {
  description = "Whether to create a KMS key with which Duramen encrypts the archive. Set it only for a new archive. See terraform/README.md."
  type        = bool
  default     = false
}

variable "archive_key_arns" {
  description = "ARNs of existing KMS keys with which Duramen encrypts the archive. The policies allow all of them, and the `key` output names the first."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for arn in var.archive_key_arns : can(regex("^arn:[a-z-]+:kms:[a-z0-9-]+:[0-9]{12}:key/[A-Za-z0-9-]+$", arn))])
    error_message = "Each value must be the ARN of a KMS key, not of an alias."
  }

  validation {
    condition     = alltrue([for arn in var.archive_key_arns : arn != var.kms_key_arn])
    error_message = "The keys must differ from kms_key_arn, because every reader of the bucket may use that key."
  }
}

variable "old_version_days" {
  description = "Number of days for which S3 keeps deleted or overwritten objects as noncurrent versions. Duramen itself never overwrites an object."
  type        = number
  default     = 30

  validation {
    condition     = var.old_version_days >= 1
    error_message = "The value must be at least 1, so that an accidental deletion can be undone."
  }
}

variable "object_lock_days" {
  description = "Object Lock retention in days, or 0 for none. An object loses its lock after that time, unless `expire --extend-locks` runs daily. Set it only on a new bucket."
  type        = number
  default     = 0

  validation {
    condition     = var.object_lock_days >= 0 && floor(var.object_lock_days) == var.object_lock_days
    error_message = "The value must be a whole number of days, or 0 to disable Object Lock."
  }
}

variable "object_lock_mode" {
  description = "Mode of Object Lock. An administrator can lift a GOVERNANCE lock, but nobody can lift a COMPLIANCE lock."
  type        = string
  default     = "GOVERNANCE"

  validation {
    condition     = contains(["GOVERNANCE", "COMPLIANCE"], var.object_lock_mode)
    error_message = "The mode must be GOVERNANCE or COMPLIANCE."
  }
}

variable "reader_arns" {
  description = "ARNs of roles in other accounts that may read and decrypt the archive, and store the reports of a second archive. Pass the `service_role_arn` output of the second-archive module."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for arn in var.reader_arns : can(regex("^arn:[a-z-]+:iam::[0-9]{12}:(role|user)/.", arn))])
    error_message = "Each value must be the ARN of an IAM role or user."
  }
}

variable "writer_arns" {
  description = "ARNs of node roles in other accounts that get the node's access, after their own bucket is lost."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for arn in var.writer_arns : can(regex("^arn:[a-z-]+:iam::[0-9]{12}:(role|user)/.", arn))])
    error_message = "Each value must be the ARN of an IAM role or user."
  }
}

variable "access_log_bucket" {
  description = "Bucket that receives the server access logs of the archive bucket. If unset, access logging is off."
  type        = string
  default     = null

  validation {
    condition     = var.access_log_bucket == null || can(regex("^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$", var.access_log_bucket))
    error_message = "The value must be null or a valid bucket name."
  }
}

variable "cluster_branch" {
  description = "Branch on which the cluster began. The cluster restore policy allows restores of this branch and its successors only."
  type        = string
  default     = "main"

  validation {
    condition     = can(regex("^[a-z0-9][a-z0-9-]{0,50}$", var.cluster_branch))
    error_message = "The value must be a branch name of at most 51 characters."
  }
}

variable "force_destroy" {
  description = "Whether `terraform destroy` may delete the bucket while it contains objects. Use it only for tests."
  type        = bool
  default     = false
}

variable "tags" {
  description = "Tags for all resources."
  type        = map(string)
  default     = {}
}
