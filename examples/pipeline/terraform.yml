# Copy this file to .github/workflows/. One job saves a plan, and another job applies it after an approval.
#
# The repository needs:
# - a remote backend with locking, and its credentials in both jobs;
# - the files .terraform.lock.hcl and known_hosts, and a registry or mirror that gives both jobs the same build of the provider;
# - the environments "plan" and "production". Limit both to the branch main, and give "production" required reviewers;
# - the secrets SSH_PRIVATE_KEY and PLAN_PASSPHRASE (from `openssl rand -base64 32`), the same in both environments;
# - runners that reach the servers by SSH.
#
# After a failed apply, start a new run. "Re-run failed jobs" would use the old plan.
name: Terraform

on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

# A canceled job may kill Terraform before it has saved the state.
concurrency:
  group: terraform
  cancel-in-progress: false

env:
  TERRAFORM_VERSION: "1.15.0"
  TF_IN_AUTOMATION: "true"
  TF_INPUT: "false"
  ETCD_SSH_KNOWN_HOSTS_FILE: ${{ github.workspace }}/known_hosts

jobs:
  plan:
    runs-on: ubuntu-latest
    environment: plan
    steps:
      - uses: actions/checkout@v4
      - uses: hashicorp/setup-terraform@v3
        with:
          terraform_version: ${{ env.TERRAFORM_VERSION }}
          terraform_wrapper: false
      - run: terraform init -lockfile=readonly
      - run: terraform plan -out=tfplan
        env:
          ETCD_SSH_PRIVATE_KEY: ${{ secrets.SSH_PRIVATE_KEY }}
      # The plan has the CAs' private keys, and every reader of the repository can download an artifact.
      - run: gpg --batch --passphrase-fd 0 --output tfplan.gpg --symmetric tfplan <<<"${PLAN_PASSPHRASE:?}"
        env:
          PLAN_PASSPHRASE: ${{ secrets.PLAN_PASSPHRASE }}
      - uses: actions/upload-artifact@v4
        with:
          name: plan
          path: tfplan.gpg
          retention-days: 1

  apply:
    needs: plan
    runs-on: ubuntu-latest
    environment: production
    steps:
      - uses: actions/checkout@v4
      - uses: hashicorp/setup-terraform@v3
        with:
          terraform_version: ${{ env.TERRAFORM_VERSION }}
          terraform_wrapper: false
      - uses: actions/download-artifact@v4
        with:
          name: plan
      - run: gpg --batch --passphrase-fd 0 --output tfplan --decrypt tfplan.gpg <<<"${PLAN_PASSPHRASE:?}"
        env:
          PLAN_PASSPHRASE: ${{ secrets.PLAN_PASSPHRASE }}
      - run: terraform init -lockfile=readonly
      - run: terraform apply tfplan
        env:
          ETCD_SSH_PRIVATE_KEY: ${{ secrets.SSH_PRIVATE_KEY }}
