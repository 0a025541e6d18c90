variable "region" {
  description = "Region of the first archive."
  type        = string
  default     = "eu-west-1"

  validation {
    condition     = can(regex("^[a-z]{2}(-[a-z]+)+-[0-9]+$", var.region))
    error_message = "The value must be an AWS region, like eu-central-1."
  }
}

variable "profile" {
  description = "AWS profile of the first account. If unset, the default credentials apply."
  type        = string
  default     = null

  validation {
    condition     = var.profile != ""
    error_message = "The value must be null or the name of a profile."
  }
}

variable "second_region" {
  description = "Region of the second archive."
  type        = string
  default     = "eu-central-1"

  validation {
    condition     = can(regex("^[a-z]{2}(-[a-z]+)+-[0-9]+$", var.second_region))
    error_message = "The value must be an AWS region, like eu-central-1."
  }
}

variable "second_profile" {
  description = "AWS profile of the second account. If unset, both archives are in one account, whose loss destroys both."
  type        = string
  default     = null

  validation {
    condition     = var.second_profile != ""
    error_message = "The value must be null or the name of a profile."
  }
}

variable "bucket_name" {
  description = "Name of the first bucket. The second one's name has the suffix `-copy`."
  type        = string

  validation {
    condition     = can(regex("^[a-z0-9][a-z0-9-]{1,56}[a-z0-9]$", var.bucket_name))
    error_message = "The bucket name must be 3 to 58 lower-case letters, digits and hyphens."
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

variable "subnet_ids" {
  description = "Subnets in the second account. They must reach S3 and KMS in both regions, so they usually need a NAT gateway."
  type        = list(string)

  validation {
    condition     = length(var.subnet_ids) > 0 && alltrue([for id in var.subnet_ids : can(regex("^subnet-[0-9a-f]+$", id))])
    error_message = "The value must be a list of at least one subnet ID."
  }
}

variable "window_days" {
  description = "Retention window of the copy. If unset, it keeps the window that the source had when the copy began."
  type        = number
  default     = null

  validation {
    condition     = var.window_days == null || can(regex("^[1-9][0-9]{0,3}$", var.window_days))
    error_message = "The value must be a whole number from 1 to 9999."
  }
}
