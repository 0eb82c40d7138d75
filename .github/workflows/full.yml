name: full
on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  full:
    runs-on: ubuntu-latest
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0 } # clusters of released versions are upgraded
      - uses: actions/setup-go@v5
        with: { go-version-file: go.mod }
      - run: .ci/full
