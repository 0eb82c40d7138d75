// Package tidy holds tests of the repository's structure: imports, layers, sizes and documentation.
// It has no code of its own.
package tidy
