package grouphost

import (
	"slices"
	"sync"
)

// deletions lists the groups that are being deleted. A deletion has several steps, and its first makes running senders
// declare the queue again. They must not join before its last, or it would fail, or erase a part of their declaration.
// The zero value is empty.
type deletions struct {
	mu     sync.Mutex
	groups []string // one entry for each request
}

// begin lists a group until the result is called.
func (d *deletions) begin(group string) (end func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.groups = append(d.groups, group)
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		i := slices.Index(d.groups, group)
		d.groups = slices.Delete(d.groups, i, i+1)
	}
}

func (d *deletions) has(group string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Contains(d.groups, group)
}
