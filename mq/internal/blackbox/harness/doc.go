// Package harness has the clusters and helpers that the tests of package mq share. The folders beside it hold, by
// subject, the tests that use only exported names. Each cluster runs in a bubble of testing/synctest, and ends with it.
package harness
