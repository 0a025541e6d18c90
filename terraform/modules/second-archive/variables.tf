variable "name" {
  description = "Prefix of resource names, and the name under which the source's nodes show this copy."
  type        = string
  default     = "duramen-copy"

  validation {
    condition     = can(regex("^[a-z]([a-z0-9-]{0,29}[a-z0-9])?$", var.name))
    error_message = "The name must be up to 31 lower-case letters, digits and hyphens, beginning with a letter and not ending with a hyphen."
  }
}

variable "source_url" {
  description = "URL of the first archive. Pass the `url` output of its archive module."
  type        = string

  validation {
    condition     = can(regex("^s3://[a-z0-9][a-z0-9.-]+/[A-Za-z0-9_/-]*[A-Za-z0-9_-]$", var.source_url))
    error_message = "The value must be s3://BUCKET/PREFIX, without options."
  }
}

variable "source_region" {
  description = "Region of the first archive."
  type        = string

  validation {
    condition     = can(regex("^[a-z]{2}(-[a-z]+)+-[0-9]+$", var.source_region))
    error_message = "The value must be an AWS region, like eu-central-1."
  }
}

variable "source_key" {
  description = "Key of the first archive, or null if that is plain. Pass the `key` output of its archive module."
  type        = string
  default     = null

  validation {
    condition     = var.source_key == null || can(regex("^aws-kms:arn:[a-z-]+:kms:", var.source_key))
    error_message = "The value must be null or aws-kms:ARN."
  }
}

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

variable "image" {
  description = "Container image built from deploy/docker/Dockerfile, in a registry that ECS can reach. Pin it by digest or by an immutable tag. Upgrade it before the nodes of the source."
  type        = string

  validation {
    condition     = can(regex("(@sha256:[0-9a-f]{64}|:[A-Za-z0-9_][A-Za-z0-9_.-]*)$", var.image)) && !endswith(var.image, ":latest")
    error_message = "The image must have a digest or a tag other than latest, so that a restarted task runs the deployed version."
  }
}

variable "architecture" {
  description = "CPU architecture of the container image: arm64 or x86_64."
  type        = string
  default     = "arm64"

  validation {
    condition     = contains(["arm64", "x86_64"], var.architecture)
    error_message = "The architecture must be arm64 or x86_64."
  }
}

variable "subnet_ids" {
  description = "Subnets of the tasks. They must reach S3 and KMS in both regions, so they usually need a NAT gateway."
  type        = list(string)

  validation {
    condition     = length(var.subnet_ids) > 0 && alltrue([for id in var.subnet_ids : can(regex("^subnet-[0-9a-f]+$", id))])
    error_message = "The value must be a list of at least one subnet ID."
  }
}

variable "enabled" {
  description = "Whether the service and the jobs run. Set it to false before you fail over."
  type        = bool
  default     = true
}

variable "window_days" {
  description = "Retention window of the copy, which is the time that you have to notice an attack. It should be at least the source's. If unset, the copy keeps the window that it began with."
  type        = number
  default     = null

  validation {
    condition     = var.window_days == null || can(regex("^[1-9][0-9]{0,3}$", var.window_days))
    error_message = "The value must be a whole number from 1 to 9999."
  }
}

variable "object_lock_days" {
  description = "Period of Object Lock in days, or 0 for none. The daily job extends the locks. A deleted object is stored and billed for up to this long."
  type        = number
  default     = 30

  validation {
    condition     = var.object_lock_days == 0 || (var.object_lock_days >= 7 && floor(var.object_lock_days) == var.object_lock_days)
    error_message = "The value must be 0, or a whole number of at least 7, so that one failed daily job lets no lock lapse."
  }
}

variable "object_lock_mode" {
  description = "Mode of Object Lock. Use COMPLIANCE in production, because an intruder with administrator rights can lift a GOVERNANCE lock."
  type        = string
  default     = "GOVERNANCE"

  validation {
    condition     = contains(["GOVERNANCE", "COMPLIANCE"], var.object_lock_mode)
    error_message = "The mode must be GOVERNANCE or COMPLIANCE."
  }
}

variable "sample_drill_size" {
  description = "The most bytes of records that the daily sample drill compares."
  type        = string
  default     = "1GiB"

  validation {
    condition     = can(regex("^[1-9][0-9]* ?[KMG]i?B$", var.sample_drill_size))
    error_message = "The value must be a size, like 1GiB."
  }
}

variable "task" {
  description = "CPU units and MiB of memory for the service and each job. They hold the state of the shards in memory."
  type        = object({ cpu = number, memory = number })
  default     = { cpu = 2048, memory = 4096 }

  validation {
    condition     = var.task.cpu >= 256 && var.task.memory >= 1024
    error_message = "The task needs at least 256 CPU units and 1024 MiB."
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

variable "writer_arns" {
  description = "ARNs of node roles in other accounts that get the node's access, after their own bucket is lost."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for arn in var.writer_arns : can(regex("^arn:[a-z-]+:iam::[0-9]{12}:(role|user)/.", arn))])
    error_message = "Each value must be the ARN of an IAM role or user."
  }
}

variable "operator_cidrs" {
  description = "Networks that may read the service's health and metrics on port 7704."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for cidr in var.operator_cidrs : can(cidrnetmask(cidr)) && !endswith(cidr, "/0")])
    error_message = "Each value must be an IPv4 network other than 0.0.0.0/0."
  }
}

variable "alarm_actions" {
  description = "ARNs to notify when an alarm fires or clears, such as an SNS topic."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for arn in var.alarm_actions : can(regex("^arn:[a-z-]+:[a-z0-9-]+:[a-z0-9-]*:([0-9]{12})?:.", arn))])
    error_message = "Each value must be an ARN, such as the ARN of an SNS topic."
  }
}

variable "tags" {
  description = "Tags for all resources."
  type        = map(string)
  default     = {}
}
