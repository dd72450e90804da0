name: Scheduled

on:
  schedule:
  - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  qualify:
    uses: ./.github/workflows/qualify.yaml
