variable "region" {
  description = "AWS region."
  type        = string
  default     = "eu-central-1"

  validation {
    condition     = can(regex("^[a-z]{2}(-[a-z]+)+-[0-9]+$", var.region))
    error_message = "The value must be an AWS region, like eu-central-1."
  }
}

variable "bucket_name" {
  description = "Name of the archive bucket. It must be globally unique."
  type        = string

  validation {
    condition     = can(regex("^[a-z0-9][a-z0-9-]{1,61}[a-z0-9]$", var.bucket_name))
    error_message = "The bucket name must be 3 to 63 lower-case letters, digits and hyphens, with no dots. The wildcard TLS certificates of S3 don't cover names with dots."
  }
}
