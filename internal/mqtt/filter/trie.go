package filter

import (
	"iter"
	"strings"
)

// A trie has a node for each level of a topic. "Topic" stands for both a name, to which clients publish, and a filter,
// which may have the wildcards "+" (one level) and "#" (all remaining levels).

// depthMax is the number of levels that get a node each. The rest of a longer topic is one leaf, which a search
// compares as a whole. That bounds both the recursion and the memory for a topic of 65,535 slashes.
const depthMax = 16

// Filters maps valid filters, without the prefix of a shared subscription, to values. The zero value is empty. Any
// number of goroutines may read it while none changes it.
type Filters[V any] struct{ trie[V] }

// Matching yields each filter that matches name, with its value. It does not look at filters that differ from name
// within their first 16 levels. The loop's body must not change f.
func (f *Filters[V]) Matching(name string) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) { f.root.filtersFor(name, 0, yield) }
}

// Names maps valid names to values. The zero value is empty. Any number of goroutines may read it while none changes
// it.
type Names[V any] struct{ trie[V] }

// Matching yields each name that filter matches, with its value, sorted level by level. The loop's body must not change
// n.
func (n *Names[V]) Matching(filter string) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) { n.root.namesFor(filter, 0, yield) }
}

type trie[V any] struct {
	root node[V]
	len  int
}

// A node other than the root has a topic, or children, or both.
type node[V any] struct {
	children children[V]
	key      string // the node's key among its parent's children
	topic    string // empty if no topic ends here
	value    V
}

// cut splits the next level off a topic, as the key of a child. At depthMax the whole remaining topic is the key.
func cut(topic string, depth int) (key, rest string, more bool) {
	if depth == depthMax {
		return topic, "", false
	}
	return strings.Cut(topic, "/")
}

// MemoryBytes estimates the memory that a topic takes in Filters or Names if it shares no level with another.
func MemoryBytes(topic string) int {
	const nodeBytes = 80
	levels := min(strings.Count(topic, "/"), depthMax) + 1
	return nodeBytes*levels + 2*len(topic)
}

// Len returns the number of topics.
func (t *trie[V]) Len() int { return t.len }

// Get returns the value of exactly this topic.
func (t *trie[V]) Get(topic string) (value V, ok bool) {
	n := &t.root
	for depth, more := 0, true; more; depth++ {
		var key string
		key, topic, more = cut(topic, depth)
		if n = n.children.get(key); n == nil {
			return value, false
		}
	}
	return n.value, n.topic != ""
}

// Set adds a topic, or replaces its value.
func (t *trie[V]) Set(topic string, value V) {
	n, rest := &t.root, topic
	for depth, more := 0, true; more; depth++ {
		var key string
		key, rest, more = cut(rest, depth)
		child := n.children.get(key)
		if child == nil {
			child = &node[V]{key: strings.Clone(key)} // the node may outlive this topic
			n.children.add(child)
		}
		n = child
	}
	if n.topic == "" {
		t.len++
	}
	n.topic = topic
	n.value = value
}

// Delete removes a topic with the nodes that only it needed, and reports whether the topic was there.
func (t *trie[V]) Delete(topic string) bool {
	found := t.root.delete(topic, 0)
	if found {
		t.len--
	}
	return found
}

func (n *node[V]) delete(topic string, depth int) (found bool) {
	key, rest, more := cut(topic, depth)
	child := n.children.get(key)
	switch {
	case child == nil:
		return false
	case more:
		found = child.delete(rest, depth+1)
	default:
		found = child.topic != ""
		*child = node[V]{children: child.children, key: child.key}
	}
	if child.topic == "" && child.children.empty() {
		n.children.remove(key)
	}
	return found
}

// visit yields the topic that ends at n, if there is one. Like the searches, it returns false if yield returns false.
func (n *node[V]) visit(yield func(string, V) bool) bool {
	return n == nil || n.topic == "" || yield(n.topic, n.value)
}

// filtersFor yields the filters below n that match the rest of a name.
func (n *node[V]) filtersFor(name string, depth int, yield func(string, V) bool) bool {
	if depth == depthMax {
		for _, rest := range n.children.sortedKeys() {
			if matchLevels(rest, name) && !n.children.get(rest).visit(yield) {
				return false
			}
		}
		return true
	}
	level, rest, more := strings.Cut(name, "/")
	exact := n.children.get(level)
	var plus, hash *node[V]
	if wildcardMatches(level, depth) {
		plus, hash = n.children.get("+"), n.children.get("#")
	}

	descend := func(child *node[V]) bool {
		if child == nil {
			return true
		}
		if more {
			return child.filtersFor(rest, depth+1, yield)
		}
		return child.visit(yield) && child.children.get("#").visit(yield) // "a/#" matches "a" too
	}
	return hash.visit(yield) && descend(exact) && descend(plus)
}

// wildcardMatches is false only for a first level that begins with "$".
func wildcardMatches(level string, depth int) bool { return depth > 0 || !isReserved(level) }

// namesFor yields the names at and below n that match the rest of a filter.
func (n *node[V]) namesFor(filter string, depth int, yield func(string, V) bool) bool {
	if filter == "#" && !n.visit(yield) { // "a/#" matches "a" too
		return false
	}
	if depth == depthMax {
		for _, rest := range n.children.sortedKeys() {
			if matchLevels(filter, rest) && !n.children.get(rest).visit(yield) {
				return false
			}
		}
		return true
	}

	level, rest, more := strings.Cut(filter, "/")
	descend := func(child *node[V]) bool {
		switch {
		case child == nil:
			return true
		case level == "#": // it matches all deeper levels too
			return child.namesFor("#", depth+1, yield)
		case more:
			return child.namesFor(rest, depth+1, yield)
		}
		return child.visit(yield)
	}
	if level != "+" && level != "#" {
		return descend(n.children.get(level))
	}
	for _, key := range n.children.sortedKeys() {
		if wildcardMatches(key, depth) && !descend(n.children.get(key)) {
			return false
		}
	}
	return true
}
