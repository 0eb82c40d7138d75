// Package harness has the clusters and helpers that the tests of package mq share. Each cluster runs in a bubble of
// testing/synctest, and ends with it.
package harness
