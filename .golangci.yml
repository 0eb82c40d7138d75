# For editors. What must pass is .ci/run.
version: "2"
run:
  build-tags: [integration]
linters:
  default: standard
  enable: [errorlint, gosec, misspell, revive, unconvert, unparam]
  settings:
    gosec:
      excludes: [G104, G115, G404]
formatters:
  enable: [gofumpt]
