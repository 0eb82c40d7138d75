package console

import (
	"crypto/sha256"
	"net/http"
	"slices"
	"sync"
)

// recentWritesMax is how many writes the console recognizes.
const recentWritesMax = 1000

// recentWrites keeps a write from taking effect twice. If a connection closes without a response, as after a timeout
// of a proxy or a middleware, the browser sends the request again by itself. So the page gives each write a random key.
type recentWrites struct {
	mu   sync.Mutex
	keys [][sha256.Size]byte // hashed, which bounds their size; the oldest is first
}

// admit refuses a key that it has admitted before. It admits every request that has no key.
func (r *recentWrites) admit(key string) error {
	if key == "" {
		return nil
	}
	hashed := sha256.Sum256([]byte(key))

	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.Contains(r.keys, hashed) {
		return statusError(http.StatusConflict, "the connection broke before the response: the request may have taken effect, and was not repeated")
	}
	if len(r.keys) == recentWritesMax {
		r.keys = r.keys[1:]
	}
	r.keys = append(r.keys, hashed)
	return nil
}
