// Package tidy holds tests of the repository's structure: imports, layers, sizes, documentation and the exported API.
// It has no code of its own.
package tidy
