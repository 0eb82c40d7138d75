package vfs

// This file lets tests make a Mem, the in-memory file system, hang or run out of space.

// Hang makes every operation that changes the disk or syncs it block until Resume, as on a frozen file system. Reads
// continue, and so do CrashClone, Clone and Crashes, whose results do not hang. A blocked call is durably blocked for
// testing/synctest; call Hang inside the bubble.
func (m *Mem) Hang() {
	resumed := make(chan struct{})
	m.hung.CompareAndSwap(nil, &resumed)
}

// Resume ends a Hang: the blocked operations are performed. Without a Hang it does nothing.
func (m *Mem) Resume() {
	if resumed := m.hung.Swap(nil); resumed != nil {
		close(*resumed)
	}
}

// Hung reports whether the disk hangs now.
func (m *Mem) Hung() bool { return m.hung.Load() != nil }

// waitWhileHung blocks while the disk hangs. The caller holds no lock.
func (m *Mem) waitWhileHung() {
	if resumed := m.hung.Load(); resumed != nil {
		<-*resumed
	}
}

// SetCapacity limits the sum of the files' sizes to the given number of bytes; a negative number removes the limit. A
// write that needs more stores what fits and fails with syscall.ENOSPC, and so does a Truncate that would extend a
// file. Overwriting needs no space, nor do directories and empty files. Removing or truncating a file frees its space
// at once. [Space] reports the capacity and what is left of it. Clones have the same capacity.
func (m *Mem) SetCapacity(bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.capacity = bytes
	m.limited = bytes >= 0
}

// Used returns the sum of the files' sizes, which is what SetCapacity limits.
func (m *Mem) Used() int64 { return m.used.Load() }

// Fill sets the capacity to what the files take now, as if another program had taken all free space.
func (m *Mem) Fill() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.capacity = m.used.Load()
	m.limited = true
}

func (m *Mem) space(dir string) (total, free int64, err error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if !m.limited {
		return unknownSpace(dir)
	}
	return m.capacity, max(m.capacity-m.used.Load(), 0), nil
}

// allocate takes space for a file to grow to size, and returns the size that it got space for. The caller holds Mem.mu
// and the file's lock.
func (m *Mem) allocate(n *inode, size int64) int64 {
	if size <= n.size || n.links == 0 { // a removed file that is still open takes no space
		return size
	}
	for {
		used := m.used.Load()
		more := size - n.size
		if m.limited {
			more = min(more, max(m.capacity-used, 0))
		}
		if m.used.CompareAndSwap(used, used+more) {
			return n.size + more
		}
	}
}

// correctUsed adjusts the used space to a file's actual size. counted is the size at which the file has been counted so
// far. The caller holds Mem.mu and the file's lock.
func (m *Mem) correctUsed(n *inode, counted int64) {
	if n.links > 0 && n.size != counted {
		m.used.Add(n.size - counted)
	}
}

// addLinks adds delta to the number of names of a node. A file takes space while it has a name. The caller holds Mem.mu
// exclusively.
func (m *Mem) addLinks(node any, delta int) {
	n, ok := node.(*inode)
	if !ok {
		return
	}
	if n.links == 0 { // it gets its first name
		m.used.Add(n.size)
	}
	n.links += delta
	if n.links == 0 { // it has lost its last name
		m.used.Add(-n.size)
	}
}
