// Package retry computes and waits out the delays between the attempts of an operation. The caller keeps the loop and
// counts the failures: the package has no state and starts no goroutine.
package retry
