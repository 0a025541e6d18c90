terraform {
  required_version = ">= 1.9"

  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = ">= 6.25, < 7"
    }
  }
}

provider "aws" {
  region  = var.region
  profile = var.profile

  default_tags {
    tags = { project = "duramen" }
  }
}

provider "aws" {
  alias   = "second"
  region  = var.second_region
  profile = var.second_profile

  default_tags {
    tags = { project = "duramen" }
  }
}
