name: Scheduled

on:
  schedule:
  - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - uses: ./.github/actions/setup
    - run: make audit

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - uses: ./.github/actions/setup
    - run: make fuzz
      env:
        FUZZ_SECONDS: 120
    - name: Keep the failing inputs
      if: failure()
      uses: actions/upload-artifact@v4
      with:
        name: fuzz-failures
        path: target/fuzz/found
