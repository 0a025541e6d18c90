variable "name" {
  description = "Name of the cluster, used as the prefix of resource names."
  type        = string
  default     = "duramen"

  validation {
    condition     = can(regex("^[a-z]([a-z0-9-]{0,29}[a-z0-9])?$", var.name))
    error_message = "The name must be up to 31 lower-case letters, digits and hyphens, beginning with a letter and not ending with a hyphen."
  }

  validation {
    condition     = !startswith(var.name, "internal-")
    error_message = "The name may not begin with internal-, because AWS reserves that prefix for load balancers."
  }
}

variable "replication_factor" {
  description = "Number of nodes that have each shard: 3 or 5, or null for all of them. With a factor, more nodes add capacity (docs/operations/scaling.md). A cluster that already runs also needs `duramenctl cluster set-replicas`."
  type        = number
  default     = null

  validation {
    condition     = contains([3, 5], coalesce(var.replication_factor, 3))
    error_message = "The value must be 3, 5 or null."
  }
}

variable "nodes" {
  description = "Subnets of one, three or five nodes, or up to 50 with `replication_factor`, by node number (`node.id`). A node's volume stays in the availability zone of its subnet. A cluster must be in one VPC, with fewer than half of the replicas of a shard in any one zone."
  type        = map(object({ subnet_id = string }))

  validation {
    condition     = var.replication_factor != null || contains([1, 3, 5], length(var.nodes))
    error_message = "This module runs one node, or a cluster of three or five. An even number tolerates no more failures than one node fewer. To add capacity, set replication_factor."
  }

  validation {
    condition     = length(var.nodes) >= coalesce(var.replication_factor, 0) && length(var.nodes) <= 50
    error_message = "List at least as many nodes as replication_factor, and at most 50."
  }

  validation {
    condition     = alltrue([for number in keys(var.nodes) : can(regex("^[1-9][0-9]*$", number))])
    error_message = "Each key must be a node number of 1 or higher."
  }

  validation {
    condition     = alltrue([for node in values(var.nodes) : can(regex("^subnet-[0-9a-f]+$", node.subnet_id))])
    error_message = "The value must be a subnet ID, like subnet-0123456789abcdef0."
  }
}

variable "image" {
  description = "Container image built from deploy/docker/Dockerfile, in a registry that ECS can reach. Pin it by digest or by an immutable tag. A change restarts the nodes, one at a time."
  type        = string

  validation {
    condition     = can(regex("(@sha256:[0-9a-f]{64}|:[A-Za-z0-9_][A-Za-z0-9_.-]*)$", var.image)) && !endswith(var.image, ":latest")
    error_message = "The image must have a digest or a tag other than latest, so that a restarted task runs the deployed version."
  }
}

variable "archive_url" {
  description = "URL of the archive (`archive.url`). Pass the `url` output of the archive module."
  type        = string

  validation {
    condition     = can(regex("^s3://[a-z0-9][a-z0-9.-]+[a-z0-9](/[A-Za-z0-9_-]+)*$", var.archive_url))
    error_message = "The value must be an s3:// URL of a bucket and a prefix, like s3://acme-duramen/duramen."
  }
}

variable "archive_key" {
  description = "Key of an encrypted archive (`archive.key`), for the nodes and all jobs. Pass the `key` output of the archive module. A node exits if its existing archive is plain."
  type        = string
  default     = null

  validation {
    condition     = var.archive_key == null || can(regex("^aws-kms:arn:[a-z-]+:kms:[a-z0-9-]+:[0-9]{12}:key/[A-Za-z0-9-]+$", var.archive_key))
    error_message = "The value must be null, or aws-kms: followed by the ARN of a KMS key, not of an alias."
  }
}

variable "archive_key_id" {
  description = "Key id that the archive must have (`archive.key_id`), as printed by `duramen-archiver key list`. Set it after the first start."
  type        = string
  default     = null

  validation {
    condition     = var.archive_key_id == null || can(regex("^([0-9a-f]{32}|none)$", var.archive_key_id))
    error_message = "The value must be 32 hexadecimal digits, or none for a plain archive. It is not the ID of the KMS key."
  }
}

variable "policy_arns" {
  description = "IAM policy ARNs for the node's task, keyed by any name. Include the `node_policy_arn` output of the archive module."
  type        = map(string)

  validation {
    condition     = length(var.policy_arns) > 0 && alltrue([for arn in values(var.policy_arns) : can(regex("^arn:[a-z-]+:iam::([0-9]{12}|aws):policy/[A-Za-z0-9+=,.@_/-]+$", arn))])
    error_message = "The values must be ARNs of IAM policies, and at least one is required. Otherwise the node has no permissions."
  }
}

variable "verify_policy_arns" {
  description = "IAM policy ARNs for the verification task, keyed by any name. Include the `verify_policy_arn` output of the archive module."
  type        = map(string)

  validation {
    condition     = length(var.verify_policy_arns) > 0 && alltrue([for arn in values(var.verify_policy_arns) : can(regex("^arn:[a-z-]+:iam::([0-9]{12}|aws):policy/[A-Za-z0-9+=,.@_/-]+$", arn))])
    error_message = "The values must be ARNs of IAM policies, and at least one is required. Otherwise the verification task has no permissions."
  }
}

variable "expiry" {
  description = "Enables daily archive expiry, which deletes segments that no restore within the last `window_days` days needs. It also sets `archive.recovery_window`. With `merge`, the task also merges small objects, which release 0.3.0 can't read, and `window_days` may be unset. Set `extend_locks` if the bucket has Object Lock. Set `policy_arn` to the `expiry_policy_arn` output of the archive module. The task receives `secrets` of this object instead of the node's. All nodes and tools must be newer than 0.1.0. See docs/operations/retention.md."
  type        = object({ window_days = optional(number), merge = optional(bool, false), extend_locks = optional(bool, false), policy_arn = string, secrets = optional(map(string), {}) })
  default     = null

  validation {
    condition     = var.expiry == null || try((var.expiry.merge || var.expiry.extend_locks) && var.expiry.window_days == null, false) || can(regex("^[1-9][0-9]{0,3}$", var.expiry.window_days))
    error_message = "The window_days attribute must be a whole number from 1 to 9999. It may be unset only with merge or extend_locks."
  }

  validation {
    condition = alltrue([for name, arn in try(var.expiry.secrets, {}) :
      can(regex("^[A-Za-z_][A-Za-z0-9_]*$", name)) && can(regex("^arn:[a-z-]+:(ssm|secretsmanager):[a-z0-9-]+:[0-9]{12}:", arn))
    ])
    error_message = "The secrets attribute must map names of environment variables to ARNs of SSM parameters or Secrets Manager secrets."
  }
}

variable "cluster_restore" {
  description = "Creates the task that restores the cluster. Set `policy_arn` to the `cluster_restore_policy_arn` output of the archive module. The task receives `secrets` of this object instead of the node's."
  type        = object({ policy_arn = string, secrets = optional(map(string), {}) })
  default     = null

  validation {
    condition     = var.cluster_restore == null || can(regex("^arn:[a-z-]+:iam::([0-9]{12}|aws):policy/[A-Za-z0-9+=,.@_/-]+$", var.cluster_restore.policy_arn))
    error_message = "The policy_arn attribute must be the ARN of an IAM policy."
  }

  validation {
    condition = alltrue([for name, arn in try(var.cluster_restore.secrets, {}) :
      can(regex("^[A-Za-z_][A-Za-z0-9_]*$", name)) && can(regex("^arn:[a-z-]+:(ssm|secretsmanager):[a-z0-9-]+:[0-9]{12}:", arn))
    ])
    error_message = "The secrets attribute must map names of environment variables to ARNs of SSM parameters or Secrets Manager secrets."
  }
}

variable "verify_schedule" {
  description = "Schedule for verifying new archive objects, as an EventBridge Scheduler expression in UTC. The task starts up to six hours later. An alarm fires after eight days without a verification."
  type        = string
  default     = "cron(0 2 ? * SUN *)"

  validation {
    condition     = can(regex("^(cron|rate)[(].+[)]$", var.verify_schedule))
    error_message = "The schedule must have the form cron(minute hour day month weekday year) or rate(number unit)."
  }
}

variable "verify_all_schedule" {
  description = "Schedule for verifying the whole archive, as an EventBridge Scheduler expression in UTC. The task starts up to six hours later. It reads every object, which incurs S3 and Fargate charges."
  type        = string
  default     = "cron(0 2 1 * ? *)"

  validation {
    condition     = can(regex("^(cron|rate)[(].+[)]$", var.verify_all_schedule))
    error_message = "The schedule must have the form cron(minute hour day month weekday year) or rate(number unit)."
  }
}

variable "settings" {
  description = "Additional node settings by `section.key`, like { \"local_retention.bytes\" = \"20GiB\" }. See docs/reference/configuration.md."
  type        = map(string)
  default     = {}

  validation {
    condition     = alltrue([for key in keys(var.settings) : can(regex("^[a-z_]+\\.[a-z_]+$", key))])
    error_message = "Each key must have the form section.key. See docs/reference/configuration.md."
  }

  validation {
    condition     = alltrue([for value in values(var.settings) : !can(regex("[[:cntrl:]]", value))])
    error_message = "Each value must be a single line without control characters."
  }

  validation {
    condition     = can(regex("^[0-9]+ *(ms|s|m|h)$", lookup(var.settings, "shutdown.timeout", "30s")))
    error_message = "The setting shutdown.timeout must be a duration like \"45s\" or \"2m\". The module derives the stop timeout from it."
  }
}

variable "restore_branch" {
  description = "Branch from which duramen-restore starts looking for the branch to verify or restore. It follows cluster restores and other successor branches, so change this only if the cluster runs on a branch that you named yourself. The node ignores it, because its data directory records its branch."
  type        = string
  default     = "main"

  validation {
    condition     = can(regex("^[a-z0-9-]{1,63}$", var.restore_branch))
    error_message = "The branch name must be up to 63 lower-case letters, digits and hyphens."
  }

  validation {
    condition     = lookup(var.settings, "archive.branch", var.restore_branch) == var.restore_branch
    error_message = "The setting archive.branch differs from restore_branch. For a new node, set both to the same branch. After a restore, remove archive.branch from settings, because the restored data directory records its own branch."
  }
}

variable "secrets" {
  description = "ARNs of SSM parameters or Secrets Manager secrets, by the name of the environment variable that receives each value. Use them for the credentials of an object store other than Amazon S3."
  type        = map(string)
  default     = {}

  validation {
    condition     = alltrue([for arn in values(var.secrets) : can(regex("^arn:[a-z-]+:(ssm|secretsmanager):[a-z0-9-]+:[0-9]{12}:", arn))])
    error_message = "The values must be ARNs of SSM parameters or Secrets Manager secrets."
  }

  validation {
    condition     = alltrue([for name in keys(var.secrets) : can(regex("^[A-Za-z_][A-Za-z0-9_]*$", name))])
    error_message = "The keys must be valid environment variable names."
  }
}

variable "secrets_kms_key_arns" {
  description = "ARNs of the customer-managed KMS keys that encrypt `secrets`, if any."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for arn in var.secrets_kms_key_arns : can(regex("^arn:[a-z-]+:kms:[a-z0-9-]+:[0-9]{12}:key/[A-Za-z0-9-]+$", arn))])
    error_message = "Each value must be the ARN of a KMS key, not of an alias."
  }
}

variable "log_group" {
  description = "CloudWatch log group for the tasks. Pass the `log_group` output of the monitoring module."
  type = object({
    name = string
    arn  = string
  })

  validation {
    condition     = can(regex("^arn:[a-z-]+:logs:[a-z0-9-]+:[0-9]{12}:log-group:[A-Za-z0-9_/.#-]+$", var.log_group.arn)) && endswith(var.log_group.arn, ":log-group:${var.log_group.name}")
    error_message = "The name and the ARN must refer to the same log group, and the ARN must not end with \":*\"."
  }
}

variable "task" {
  description = "CPU units and memory (MiB) of the node's task. Leave some of the instance's capacity for the ECS agent and the page cache."
  type = object({
    cpu    = optional(number, 1792)
    memory = optional(number, 3072)
  })
  default = {}

  validation {
    condition     = var.task.cpu >= 256 && var.task.memory >= 512 && floor(var.task.cpu) == var.task.cpu && floor(var.task.memory) == var.task.memory
    error_message = "The task needs at least 256 CPU units (a quarter of a core) and 512 MiB, both as whole numbers."
  }
}

variable "start_timeout_minutes" {
  description = "Time that a node may take to start, replay its WAL and catch up. After that, `terraform apply` fails. A single node gets ten more minutes."
  type        = number
  default     = 20

  validation {
    condition     = can(regex("^[1-9][0-9]{0,3}$", var.start_timeout_minutes))
    error_message = "The value must be a whole number from 1 to 9999."
  }
}

variable "rolling_restart" {
  description = "Whether `terraform apply` restarts a cluster's nodes after a change, which needs Bash and the AWS CLI. If false, they keep their old image and settings until you run the `rolling_restart_command` output. A single node is always restarted."
  type        = bool
  default     = true
}

variable "architecture" {
  description = "CPU architecture of the instance and of the container image: arm64 or x86_64."
  type        = string
  default     = "arm64"

  validation {
    condition     = contains(["arm64", "x86_64"], var.architecture)
    error_message = "The architecture must be arm64 or x86_64."
  }
}

variable "image_id" {
  description = "ID of the instances' AMI, which must be based on the ECS-optimised Amazon Linux 2023 and match `architecture`. If unset, the newest one is used. A change affects only instances that start afterwards."
  type        = string
  default     = null

  validation {
    condition     = var.image_id == null || can(regex("^ami-[0-9a-f]+$", var.image_id))
    error_message = "The value must be null or an AMI ID, like ami-0123456789abcdef0."
  }
}

variable "instance_type" {
  description = "EC2 instance type. It must match `architecture`."
  type        = string
  default     = "m7g.large"

  validation {
    condition     = can(regex("^[a-z][a-z0-9-]*[.][a-z0-9-]+$", var.instance_type))
    error_message = "The value must be an EC2 instance type, like m7g.large."
  }
}

variable "volume" {
  description = "Size (GiB), IOPS and throughput (MiB/s) of each node's gp3 data volume."
  type = object({
    size       = optional(number, 50)
    iops       = optional(number, 3000)
    throughput = optional(number, 125)
  })
  default = {}

  validation {
    condition     = var.volume.size >= 10 && var.volume.iops >= 3000 && var.volume.iops <= 16000 && var.volume.throughput >= 125 && var.volume.throughput <= 2000
    error_message = "The volume needs 3000 to 16000 IOPS, 125 to 2000 MiB/s and at least 10 GiB. A smaller volume has no space to buffer an object store outage."
  }

  validation {
    condition     = var.volume.throughput * 4 <= var.volume.iops && var.volume.iops <= var.volume.size * 500
    error_message = "A gp3 volume allows at most 1 MiB/s per 4 IOPS, and at most 500 IOPS per GiB. Raise iops to get more throughput, or size to get more IOPS."
  }
}

variable "kms_key_arn" {
  description = "ARN of the KMS key that encrypts the volumes. If unset, the account's default EBS key is used."
  type        = string
  default     = null

  validation {
    condition     = var.kms_key_arn == null || can(regex("^arn:[a-z-]+:kms:[a-z0-9-]+:[0-9]{12}:key/[A-Za-z0-9-]+$", var.kms_key_arn))
    error_message = "The value must be null or the ARN of a KMS key, not of an alias."
  }
}

variable "namespace" {
  description = "Private DNS namespace, which must be unique in the VPC. Each node is registered as node-NUMBER.NAMESPACE."
  type        = string
  default     = "duramen.internal"

  validation {
    condition     = can(regex("^[a-z0-9]([a-z0-9-]*[a-z0-9])?([.][a-z0-9]([a-z0-9-]*[a-z0-9])?)*$", var.namespace))
    error_message = "The namespace must be a lower-case DNS name."
  }
}

variable "load_balancer" {
  description = "Whether to create an internal Network Load Balancer, for clients that can't resolve the private DNS namespace."
  type        = bool
  default     = true
}

variable "access_secret_arn" {
  description = "ARN of a Secrets Manager secret with the certificates and the bootstrap token (see terraform/README.md). If set, nodes use TLS and require tokens."
  type        = string
  default     = null

  validation {
    condition     = var.access_secret_arn == null || can(regex("^arn:[a-z-]+:secretsmanager:[a-z0-9-]+:[0-9]{12}:secret:[A-Za-z0-9/_+=.@-]+$", var.access_secret_arn))
    error_message = "The value must be null or the complete ARN of a Secrets Manager secret."
  }
}

variable "client_cidrs" {
  description = "CIDR blocks that may reach the client port (7700). Without `access_secret_arn`, anyone in these networks can read and write all streams."
  type        = list(string)

  validation {
    condition     = alltrue([for cidr in var.client_cidrs : can(cidrhost(cidr, 0)) && !endswith(cidr, "/0")])
    error_message = "Each value must be the CIDR block of a private network, and never the whole internet (/0)."
  }
}

variable "operator_cidrs" {
  description = "CIDR blocks that may reach the admin port (7702), for metrics and administration."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for cidr in var.operator_cidrs : can(cidrhost(cidr, 0)) && !endswith(cidr, "/0")])
    error_message = "Each value must be the CIDR block of a private network, and never the whole internet (/0)."
  }
}

variable "tags" {
  description = "Tags for all resources."
  type        = map(string)
  default     = {}
}

variable "drill_scratch_gib" {
  description = "Enables a weekly restore drill with this much scratch space, in GiB. It is the Fargate task's ephemeral storage, and must hold the image and all untrimmed records. See docs/operations/drills.md."
  type        = number
  default     = null

  validation {
    condition     = var.drill_scratch_gib == null ? true : var.drill_scratch_gib >= 21 && var.drill_scratch_gib <= 200 && floor(var.drill_scratch_gib) == var.drill_scratch_gib
    error_message = "The scratch space must be a whole number of GiB from 21 to 200."
  }
}

variable "drill_schedule" {
  description = "Schedule for the restore drill, as an EventBridge Scheduler expression in UTC. The task starts up to six hours later. An alarm fires if no drill has passed for 15 days."
  type        = string
  default     = "cron(0 2 ? * WED *)"

  validation {
    condition     = can(regex("^(cron|rate)[(].+[)]$", var.drill_schedule))
    error_message = "The schedule must have the form cron(minute hour day month weekday year) or rate(number unit)."
  }
}

variable "sample_drill_size" {
  description = "Enables a daily sample drill on Fargate, which compares up to this many bytes of records, like \"1GiB\". It doesn't replace the weekly drill. See docs/operations/drills.md."
  type        = string
  default     = null

  validation {
    condition     = var.sample_drill_size == null || can(regex("^[1-9][0-9]*[KMGT]i?B$", var.sample_drill_size))
    error_message = "The sample size must be a whole number with a unit, like 512MiB or 1GiB."
  }
}

variable "sample_drill_schedule" {
  description = "Schedule for the sample drill, as an EventBridge Scheduler expression in UTC. The task starts up to six hours later."
  type        = string
  default     = "cron(0 2 * * ? *)"

  validation {
    condition     = can(regex("^(cron|rate)[(].+[)]$", var.sample_drill_schedule))
    error_message = "The schedule must have the form cron(minute hour day month weekday year) or rate(number unit)."
  }
}

variable "kafka" {
  description = "Whether to serve the Kafka protocol on port 9092 to `client_cidrs`. See terraform/README.md for the addresses that the server certificate must cover."
  type        = bool
  default     = false
}

variable "mirrors" {
  description = "Mirrors of Kafka clusters, by name. `config` is the text of the configuration file, and `secrets` maps variables to the ARNs of their values. See docs/operations/mirror-service.md."
  type = map(object({
    config      = string
    kafka_ports = list(number)
    tenant      = optional(string, "default")
    environment = optional(map(string), {})
    secrets     = optional(map(string), {})
    policy_arns = optional(map(string), {})
  }))
  default = {}

  validation {
    condition     = alltrue([for name, mirror in var.mirrors : can(regex("^[a-z0-9][a-z0-9-]*$", name)) && length(mirror.kafka_ports) > 0])
    error_message = "Each mirror needs at least one Kafka port, and a name of lower-case letters, digits and hyphens."
  }
}
