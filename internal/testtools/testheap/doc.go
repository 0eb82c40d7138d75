// Package testheap measures the memory of a test's process.
package testheap
