// Package retry computes and waits out the delays between the attempts of an operation. The caller keeps the loop and
// counts the failures. [Lasting] and [WhileWaiting] tell it when work has been held up for long enough to be logged.
package retry
