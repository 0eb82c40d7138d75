package filter

import (
	"maps"
	"slices"
)

// children holds the children of a node. Most nodes have only one, and a map would take four times its memory.
type children[V any] struct {
	first  *node[V]            // may be nil although there are others
	others map[string]*node[V] // nil if there are none
}

func (c *children[V]) empty() bool { return c.first == nil && c.others == nil }

func (c *children[V]) get(key string) *node[V] {
	if c.first != nil && c.first.key == key {
		return c.first
	}
	return c.others[key]
}

func (c *children[V]) add(child *node[V]) {
	switch {
	case c.first == nil:
		c.first = child
	case c.others == nil:
		c.others = map[string]*node[V]{child.key: child}
	default:
		c.others[child.key] = child
	}
}

func (c *children[V]) remove(key string) {
	if c.first != nil && c.first.key == key {
		c.first = nil
	}
	delete(c.others, key)
	if len(c.others) == 0 {
		c.others = nil
	}
}

func (c *children[V]) sortedKeys() []string {
	keys := slices.Collect(maps.Keys(c.others))
	if c.first != nil {
		keys = append(keys, c.first.key)
	}
	slices.Sort(keys)
	return keys
}
