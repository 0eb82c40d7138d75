// Package testcert is a certificate authority for tests, examples and benchmarks. Its certificates hold from 1999,
// before the clock of testing/synctest begins, to 2099. It panics where it cannot make or write one.
package testcert
