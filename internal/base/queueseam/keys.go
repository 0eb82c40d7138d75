package queueseam

import "context"

// CheckKey is set by package mq. It returns the error with which a *mq.Queue would refuse any call for a key: the key
// is empty or too long, or a broker is too old.
var CheckKey func(ctx context.Context, queue any, key string) error
