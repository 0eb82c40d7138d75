package metadata

import (
	"iter"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
)

// Topics is an immutable map of topics by name. The zero value is empty.
//
// The methods that read it are not inlined: in another package the compiler would assume that their arguments escape.
type Topics struct{ byName hashtrie.Map[string, *Topic] }

// Len returns the number of topics.
func (t Topics) Len() int { return hashtrie.Len(t.byName) }

// Get returns a topic, or nil.
//
//go:noinline
func (t Topics) Get(name string) *Topic { return hashtrie.Get(t.byName, name) }

// With returns a map that has the topic under this name.
func (t Topics) With(name string, topic *Topic) Topics {
	return Topics{hashtrie.With(t.byName, name, topic)}
}

// Without returns a map that lacks the name.
func (t Topics) Without(name string) Topics { return Topics{hashtrie.Without(t.byName, name)} }

// All yields the topics in no particular order.
func (t Topics) All() iter.Seq2[string, *Topic] {
	return func(yield func(string, *Topic) bool) { t.each(yield) }
}

// Keys yields the names in no particular order.
func (t Topics) Keys() iter.Seq[string] {
	return func(yield func(string) bool) {
		t.each(func(name string, _ *Topic) bool { return yield(name) })
	}
}

//go:noinline
func (t Topics) each(yield func(string, *Topic) bool) { hashtrie.All(t.byName)(yield) }
