// Package testkit tests mqtest and zktest as their users do: with other people's clients as the code under test.
//
// One suite is written twice, in suite_mqtest_test.go and suite_kfake_test.go, and the first must not be longer.
package testkit
