# Builds the manual's site, which checks its links, and publishes it from main. In the repository's settings, the source
# of GitHub Pages must be "GitHub Actions".
name: Docs

on:
  pull_request:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: docs-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  PUBLISH: ${{ github.ref == 'refs/heads/main' }}

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: read
      pages: read
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - id: pages
      if: env.PUBLISH == 'true'
      uses: actions/configure-pages@v5
    - run: make docs
      env:
        SITE_URL: ${{ steps.pages.outputs.base_url }}
    - if: env.PUBLISH == 'true'
      uses: actions/upload-pages-artifact@v4
      with:
        path: target/site

  publish:
    if: github.ref == 'refs/heads/main'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
    - id: deploy
      uses: actions/deploy-pages@v4
