name: Something went wrong
description: An error, a wrong plan, or a cluster in a state that it should not be in
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Please report a vulnerability under the tab "Security", not here.
  - type: textarea
    id: seen
    attributes:
      label: What happened
      description: The command, and the complete error or plan. Remove secrets.
    validations:
      required: true
  - type: textarea
    id: wanted
    attributes:
      label: What you expected
    validations:
      required: true
  - type: textarea
    id: configuration
    attributes:
      label: Configuration
      description: The blocks that the error is about, without secrets.
      render: terraform
  - type: textarea
    id: versions
    attributes:
      label: Versions
      description: The provider, Terraform or OpenTofu, etcd or k3s, and the system of the servers.
    validations:
      required: true
  - type: textarea
    id: log
    attributes:
      label: Log
      description: "The output of `TF_LOG_PROVIDER=debug terraform apply`. No level of the log has secrets."
      render: text
  - type: checkboxes
    id: cluster
    attributes:
      label: The cluster
      options:
        - label: The cluster has its quorum.
        - label: Data was lost.
