// Package hashtrie has an immutable map. A change returns a new map that shares all but one path of a tree with the
// old one, so that publishing a version for each change does not copy all entries each time.
package hashtrie

import (
	"hash/maphash"
	"iter"
	"slices"
)

const (
	levelBits = 4
	fanout    = 1 << levelBits
	// leafMax is how many entries a leaf holds before it splits.
	leafMax = 8
)

// seed is random, because clients choose the keys.
var seed = maphash.MakeSeed()

// Map is an immutable map, which is safe for concurrent use. The zero value is empty. Two Maps are == only if they have
// the same entries, and a Map is == to its copies.
//
// Its operations are functions, because the compiler instantiates the methods of a generic type in every package that
// can reach the type, which slows the builds of importers.
type Map[K comparable, V any] struct {
	root *node[K, V]
	len  int
}

// node has either children, chosen by the next bits of the hash, or entries. A nil node is empty.
type node[K comparable, V any] struct {
	children *[fanout]*node[K, V]
	entries  []*entry[K, V]
}

type entry[K comparable, V any] struct {
	hash  uint64
	key   K
	value V
}

// Len returns the number of entries.
func Len[K comparable, V any](m Map[K, V]) int { return m.len }

// Lookup returns the value of a key, and whether the map has it. It does not allocate.
func Lookup[K comparable, V any](m Map[K, V], key K) (value V, ok bool) {
	n := m.root
	if n == nil {
		return value, false
	}
	hash := maphash.Comparable(seed, key)
	for rest := hash; n.children != nil; rest >>= levelBits {
		if n = n.children[rest%fanout]; n == nil {
			return value, false
		}
	}
	if i := index(n, hash, key); i >= 0 {
		return n.entries[i].value, true
	}
	return value, false
}

// Get returns the value of a key, or the zero value.
func Get[K comparable, V any](m Map[K, V], key K) V {
	value, _ := Lookup(m, key)
	return value
}

// With returns a map in which the key has this value.
func With[K comparable, V any](m Map[K, V], key K, value V) Map[K, V] {
	if _, ok := Lookup(m, key); !ok {
		m.len++
	}
	m.root = with(m.root, &entry[K, V]{maphash.Comparable(seed, key), key, value}, 0)
	return m
}

// Without returns a map that lacks the key.
func Without[K comparable, V any](m Map[K, V], key K) Map[K, V] {
	if _, ok := Lookup(m, key); ok {
		m.root = without(m.root, maphash.Comparable(seed, key), key, 0)
		m.len--
	}
	return m
}

// All yields the entries in no particular order.
func All[K comparable, V any](m Map[K, V]) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		each(m.root, func(e *entry[K, V]) bool { return yield(e.key, e.value) })
	}
}

// Keys yields the keys in no particular order.
func Keys[K comparable, V any](m Map[K, V]) iter.Seq[K] { return Changed(m, Map[K, V]{}) }

// Changed yields each key that only one of two maps has, or that was set between them, even to the same value. If one
// map was made from the other, the cost is that of the changes.
func Changed[K comparable, V any](m Map[K, V], other Map[K, V]) iter.Seq[K] {
	return func(yield func(K) bool) { changed(m.root, other.root, yield) }
}

func index[K comparable, V any](n *node[K, V], hash uint64, key K) int {
	for i, e := range n.entries {
		if e.hash == hash && e.key == key {
			return i
		}
	}
	return -1
}

// with returns a copy of the node that has the entry. The levels above have used shift bits of the hash.
func with[K comparable, V any](n *node[K, V], e *entry[K, V], shift uint) *node[K, V] {
	if n == nil {
		return &node[K, V]{entries: []*entry[K, V]{e}}
	}
	if n.children != nil {
		children := *n.children
		i := e.hash >> shift % fanout
		children[i] = with(children[i], e, shift+levelBits)
		return &node[K, V]{children: &children}
	}

	if i := index(n, e.hash, e.key); i >= 0 {
		return &node[K, V]{entries: slices.Concat(n.entries[:i], n.entries[i+1:], []*entry[K, V]{e})}
	}
	if len(n.entries) < leafMax || shift >= 64 { // a leaf cannot split once the hash has no bits left
		return &node[K, V]{entries: slices.Concat(n.entries, []*entry[K, V]{e})}
	}

	// The leaf is full, and splits.
	var children [fanout]*node[K, V]
	for _, moved := range append(slices.Clip(n.entries), e) {
		i := moved.hash >> shift % fanout
		children[i] = with(children[i], moved, shift+levelBits)
	}
	return &node[K, V]{children: &children}
}

// without returns a copy of the node without a key that it has, or nil if that was its last.
func without[K comparable, V any](n *node[K, V], hash uint64, key K, shift uint) *node[K, V] {
	if n.children == nil {
		if len(n.entries) == 1 {
			return nil
		}
		i := index(n, hash, key)
		return &node[K, V]{entries: slices.Concat(n.entries[:i], n.entries[i+1:])}
	}
	children := *n.children
	i := hash >> shift % fanout
	children[i] = without(children[i], hash, key, shift+levelBits)
	if children == [fanout]*node[K, V]{} {
		return nil
	}
	return &node[K, V]{children: &children}
}

// each yields the entries below n. It returns false as soon as yield does.
func each[K comparable, V any](n *node[K, V], yield func(*entry[K, V]) bool) bool {
	if n == nil {
		return true
	}
	for _, e := range n.entries {
		if !yield(e) {
			return false
		}
	}
	if n.children == nil {
		return true
	}
	for _, child := range n.children {
		if !each(child, yield) {
			return false
		}
	}
	return true
}

// changed is Changed for two nodes at the same place of their trees. It returns false as soon as yield does.
func changed[K comparable, V any](n *node[K, V], other *node[K, V], yield func(K) bool) bool {
	if n == other {
		return true
	}
	bothExist := n != nil && other != nil
	if bothExist && n.children != nil && other.children != nil {
		for i, child := range n.children {
			if !changed(child, other.children[i], yield) {
				return false
			}
		}
		return true
	}

	// At least one node is a leaf or nil. Yield the keys that differ in the other subtree, then those that it lacks.
	leaf, subtree := n, other
	if n != nil && n.children != nil {
		leaf, subtree = other, n
	}
	var unmatched []*entry[K, V] // the leaf's entries whose keys have not been seen in the subtree
	if leaf != nil {
		unmatched = slices.Clone(leaf.entries)
	}
	more := each(subtree, func(e *entry[K, V]) bool {
		shared := slices.Contains(unmatched, e) // With makes a new entry, so an equal pointer means no change
		unmatched = slices.DeleteFunc(unmatched, func(f *entry[K, V]) bool { return f.key == e.key })
		return shared || yield(e.key)
	})
	if !more {
		return false
	}

	for _, e := range unmatched {
		if !yield(e.key) {
			return false
		}
	}
	return true
}
