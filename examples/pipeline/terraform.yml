# Copy this file to .github/workflows/. A pull request gets an offline plan, and a push to main saves a plan. When you have read that, start the workflow by
# hand with that run's ID, to apply it.
#
# Nothing applies by itself: on GitHub Free, Pro and Team, a private repository has no required reviewers, so each push would apply unreviewed.
#
# The repository needs:
# - a remote backend with locking, and its credentials in all jobs. The job `review` only has to read the state;
# - the file known_hosts, and a registry or mirror that gives all jobs the same build of the provider;
# - the file .terraform.lock.hcl, with the runners' platform, or else `-lockfile=readonly` fails. On a Mac, run:
#     terraform providers lock -platform=linux_amd64 -platform=darwin_arm64
# - the environments "plan" and "production", both limited to the branch main;
# - the secrets SSH_PRIVATE_KEY, S3_SECRET_KEY (for `snapshots.s3`) and PLAN_PASSPHRASE (from `openssl rand -base64 32`), the same in both environments. Don't
#   make them secrets of the repository, because a pull request can edit this file and read those;
# - runners that reach the servers by SSH.
#
# After a failed apply, start the workflow without an ID, for a new plan. "Re-run failed jobs" would use the old plan.
name: Terraform

on:
  pull_request:
  push:
    branches: [main]
  workflow_dispatch:
    inputs:
      plan_run:
        description: The ID of the run whose plan to apply. Leave it empty to plan.
        type: string
      variables:
        description: For a plan, values for -var, such as `old_token=abc restore=true`.
        type: string
      replace:
        description: For a plan, addresses for -replace, separated by spaces.
        type: string
      allow_unreachable:
        description: Sets ETCD_ALLOW_UNREACHABLE. Choose it for the plan, and again for its apply.
        type: boolean

permissions:
  contents: read

# A canceled job may kill Terraform before it has saved the state. Pull requests have groups of their own, since a new run replaces the one that waits.
concurrency:
  group: ${{ github.event_name == 'pull_request' && format('terraform-review-{0}', github.ref) || 'terraform' }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  TERRAFORM_VERSION: "1.15.0"
  TF_IN_AUTOMATION: "true"
  TF_INPUT: "false"
  ETCD_SSH_KNOWN_HOSTS_FILE: ${{ github.workspace }}/known_hosts
  ETCD_ALLOW_UNREACHABLE: ${{ inputs.allow_unreachable == true }}

jobs:
  review:
    if: github.event_name == 'pull_request'
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v7
      - uses: hashicorp/setup-terraform@v4
        with:
          terraform_version: ${{ env.TERRAFORM_VERSION }}
          terraform_wrapper: false
      - run: terraform init -lockfile=readonly
      - run: terraform plan -lock=false
        env:
          ETCD_OFFLINE: "true"
          TF_VAR_s3_secret_key: unused

  plan:
    if: github.event_name != 'pull_request' && inputs.plan_run == ''
    runs-on: ubuntu-latest
    environment: plan
    steps:
      - uses: actions/checkout@v7
      - uses: hashicorp/setup-terraform@v4
        with:
          terraform_version: ${{ env.TERRAFORM_VERSION }}
          terraform_wrapper: false
      - run: terraform init -lockfile=readonly
      - run: |
          read -ra variables <<<"$VARIABLES"
          read -ra addresses <<<"$REPLACE"
          terraform plan -out=tfplan "${variables[@]/#/-var=}" "${addresses[@]/#/-replace=}"
        env:
          VARIABLES: ${{ inputs.variables }}
          REPLACE: ${{ inputs.replace }}
          ETCD_SSH_PRIVATE_KEY: ${{ secrets.SSH_PRIVATE_KEY }}
          TF_VAR_s3_secret_key: ${{ secrets.S3_SECRET_KEY }}
      - run: git rev-parse HEAD >tfplan.commit && tar -cf tfplan.tar tfplan tfplan.commit
      # The plan has the CAs' private keys, and every reader of the repository can download an artifact.
      - run: gpg --batch --passphrase-fd 0 --output tfplan.gpg --symmetric tfplan.tar <<<"${PLAN_PASSPHRASE:?}"
        env:
          PLAN_PASSPHRASE: ${{ secrets.PLAN_PASSPHRASE }}
      - uses: actions/upload-artifact@v7
        with:
          name: plan
          path: tfplan.gpg
          retention-days: 1
      - run: echo "To apply this plan within a day, run the workflow with plan_run = $GITHUB_RUN_ID" >>"$GITHUB_STEP_SUMMARY"

  apply:
    if: inputs.plan_run != ''
    runs-on: ubuntu-latest
    environment: production
    permissions:
      actions: read # the plan of the other run
      contents: read
    steps:
      - uses: actions/checkout@v7
      - uses: hashicorp/setup-terraform@v4
        with:
          terraform_version: ${{ env.TERRAFORM_VERSION }}
          terraform_wrapper: false
      - uses: actions/download-artifact@v8
        with:
          name: plan
          run-id: ${{ inputs.plan_run }}
          github-token: ${{ github.token }}
      - run: gpg --batch --passphrase-fd 0 --output tfplan.tar --decrypt tfplan.gpg <<<"${PLAN_PASSPHRASE:?}"
        env:
          PLAN_PASSPHRASE: ${{ secrets.PLAN_PASSPHRASE }}
      - run: terraform init -lockfile=readonly
      - run: tar -xf tfplan.tar tfplan tfplan.commit
      # Terraform refuses a saved plan if the state has changed, but not if the plan's commit was reverted. A job that was queued, waited for an approval
      # or is re-run checks out the commit at which its run began, so only the repository knows the newest one.
      - name: Refuse a plan of another commit
        run: |
          planned=$(cat tfplan.commit)
          checkout=$(git rev-parse HEAD)
          git fetch --quiet --depth=1 origin refs/heads/main
          newest=$(git rev-parse FETCH_HEAD)
          if [ "$planned" != "$checkout" ] || [ "$planned" != "$newest" ]; then
            echo "::error::The plan is of commit $planned, this job has $checkout, and main is at $newest. Nothing was applied. Plan again on main."
            exit 1
          fi
      - run: terraform apply tfplan
        env:
          ETCD_SSH_PRIVATE_KEY: ${{ secrets.SSH_PRIVATE_KEY }}
          TF_VAR_s3_secret_key: ${{ secrets.S3_SECRET_KEY }}
