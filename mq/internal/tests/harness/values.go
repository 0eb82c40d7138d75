package harness

import (
	"math/rand/v2"

	"github.com/vivarium-go/vivarium/mq"
)

// CodeError returns nil for code 0 and an Error otherwise.
func CodeError(code int16) error {
	if code == 0 {
		return nil
	}
	return mq.Error(code)
}

// Btoi returns 1 for true and 0 for false.
func Btoi(b bool) int {
	if b {
		return 1
	}
	return 0
}

// Must returns the result of a call that must not fail.
func Must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// Noise returns n bytes that do not compress.
func Noise(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
}
