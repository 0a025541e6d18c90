variable "name" {
  description = "Name of the cluster, used as the prefix of resource names. It must match `name` of the vm or ecs module."
  type        = string
  default     = "duramen"

  validation {
    condition     = can(regex("^[a-z]([a-z0-9-]{0,29}[a-z0-9])?$", var.name))
    error_message = "The name must be up to 31 lower-case letters, digits and hyphens, beginning with a letter and not ending with a hyphen."
  }
}

variable "log_retention_days" {
  description = "Log retention in days."
  type        = number
  default     = 90

  validation {
    condition     = contains([1, 3, 5, 7, 14, 30, 60, 90, 120, 150, 180, 365, 400, 545, 731, 1096, 1827, 2192, 2557, 2922, 3288, 3653], var.log_retention_days)
    error_message = "CloudWatch supports only 1, 3, 5, 7, 14, 30, 60, 90, 120, 150, 180, 365, 400, 545, 731, 1096, 1827, 2192, 2557, 2922, 3288 or 3653 days."
  }
}

variable "kms_key_arn" {
  description = "ARN of the KMS key that encrypts the log group. The key policy must allow CloudWatch Logs to use it. If unset, CloudWatch uses its own key."
  type        = string
  default     = null

  validation {
    condition     = var.kms_key_arn == null || can(regex("^arn:[a-z-]+:kms:[a-z0-9-]+:[0-9]{12}:key/[A-Za-z0-9-]+$", var.kms_key_arn))
    error_message = "The value must be null or the ARN of a KMS key, not of an alias."
  }
}

variable "autoscaling_groups" {
  description = "Auto Scaling group names by node number. Pass the `autoscaling_groups` output of the vm or ecs module. Several entries enable the cluster alarms."
  type        = map(string)

  validation {
    condition     = alltrue([for number in keys(var.autoscaling_groups) : can(regex("^[1-9][0-9]*$", number))])
    error_message = "Each key must be a node number of 1 or higher."
  }

  validation {
    condition     = alltrue([for name in values(var.autoscaling_groups) : can(regex("^[A-Za-z0-9_.-]{1,255}$", name))])
    error_message = "The values must be the names of Auto Scaling groups, not their ARNs."
  }
}

variable "volume_ids" {
  description = "Data volume IDs by node number. Pass the `volume_ids` output of the vm or ecs module."
  type        = map(string)
  default     = {}

  validation {
    condition     = alltrue([for id in values(var.volume_ids) : can(regex("^vol-[0-9a-f]+$", id))])
    error_message = "Each value must be a volume ID, like vol-0123456789abcdef0."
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
