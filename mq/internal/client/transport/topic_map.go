package transport

import (
	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
)

// Topics is an immutable map of topics by name. The zero value is empty.
type Topics struct{ byName hashtrie.Map[string, *Topic] }

// Len returns the number of topics.
func (t Topics) Len() int { return hashtrie.Len(t.byName) }

// Get returns a topic, or nil. Inlined into another package, it would make the name escape.
//
//go:noinline
func (t Topics) Get(name string) *Topic { return hashtrie.Get(t.byName, name) }

// With returns a map that has the topic under this name.
func (t Topics) With(name string, topic *Topic) Topics {
	return Topics{hashtrie.With(t.byName, name, topic)}
}

// Without returns a map that lacks the name.
func (t Topics) Without(name string) Topics { return Topics{hashtrie.Without(t.byName, name)} }
