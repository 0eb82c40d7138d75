package vfs

// MemUse is the memory, in bytes, that a Mem uses for file contents. It excludes contents that only an open File still
// refers to.
type MemUse struct {
	// Files is the memory of the files that can be opened.
	Files int64
	// Undo is the memory of what a power loss might bring back: removed files, and truncated or overwritten bytes.
	// File.Sync and SyncDir release it.
	Undo int64
}

// Use returns how much memory the file system takes now.
func (m *Mem) Use() MemUse {
	m.mu.RLock()
	defer m.mu.RUnlock()
	visible := map[any]bool{}
	var show func(d *dirNode)
	show = func(d *dirNode) {
		for _, node := range d.entries {
			visible[node] = true
			if sub, ok := node.(*dirNode); ok {
				show(sub)
			}
		}
	}
	show(m.root)
	var use MemUse
	seen := map[any]bool{}
	var count func(node any)
	count = func(node any) {
		if node == nil || seen[node] {
			return
		}
		seen[node] = true
		switch n := node.(type) {
		case *dirNode:
			n.eachNode(count)
		case *inode:
			content, undo := n.use()
			if use.Undo += undo; visible[n] {
				use.Files += content
			} else {
				use.Undo += content
			}
		}
	}
	count(m.root)
	return use
}

// use returns the memory of the content, and that of the data for undoing its changes.
func (n *inode) use() (content, undo int64) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	for _, c := range n.chunks {
		content += int64(cap(c))
	}
	for i := range n.ops {
		undo += int64(cap(n.ops[i].old))
	}
	return content, undo
}
