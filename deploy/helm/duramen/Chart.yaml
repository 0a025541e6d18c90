apiVersion: v2
name: duramen
description: A replicated log with an archive in object storage and point-in-time recovery
type: application
version: 0.5.0
appVersion: "0.5.0"
# For StatefulSet start ordinals and pod failure policies. The suffix admits vendors' versions, such as 1.31.2-eks-7f9249a.
kubeVersion: ">=1.31.0-0"
