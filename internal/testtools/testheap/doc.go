// Package testheap measures and caps the memory of a test's process.
package testheap
