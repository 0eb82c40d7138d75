package faults

import "slices"

// ephemerals checks that an ephemeral is there from its creation to the end of its
// session, and never again (P8). A session that has written has not ended before.
func (c *histCheck) ephemerals() {
	type life struct {
		op                *histOp
		closed            int64 // when its client knew
		seen, wrote, gone int64 // zxids: the last with it, of its session's last write, the first without it
	}
	lives, ofSession := map[string]*life{}, map[int]*life{}
	for i := range c.ops {
		if op := &c.ops[i]; op.kind == histBorn {
			l := &life{op: op, closed: histNever, gone: histNever}
			lives[op.value], ofSession[op.session] = l, l
		}
	}
	for i := range c.ops {
		op := &c.ops[i]
		switch l := ofSession[op.session]; {
		case l == nil || op.unknown:
		case op.kind == histClosed:
			l.closed = op.ret
		case op.writes() || op.refused:
			l.wrote = max(l.wrote, op.zxid)
		}
	}
	for i := range c.ops {
		op := &c.ops[i]
		if op.kind != histLive {
			continue
		}
		there := make(map[string]bool, len(op.names))
		for _, name := range op.names {
			there[name] = true
			l := lives[name]
			switch {
			case l == nil:
				c.fail(op, "ephemeral %s is nobody's", name)
				continue
			case l.op.zxid > op.zxid:
				c.fail(op, "ephemeral %s was made at %#x", name, l.op.zxid)
			case op.synced && op.call > l.closed:
				c.fail(op, "ephemeral %s is there, its session was closed", name)
			}
			l.seen = max(l.seen, op.zxid)
		}
		for name, l := range lives {
			if !there[name] && l.op.zxid != 0 && l.op.zxid <= op.zxid {
				l.gone = min(l.gone, op.zxid)
			}
		}
	}
	for name, l := range lives {
		if l.gone <= l.seen || l.gone <= l.wrote {
			c.fail(l.op, "ephemeral %s is gone at %#x, there at %#x, and its session wrote at %#x", name, l.gone, l.seen, l.wrote)
		}
	}
}

// next returns the first write of a register above a zxid; zero if there is none.
func (c *histCheck) next(key int, zxid int64) histWrite {
	line := c.lines[key]
	n, _ := slices.BinarySearchFunc(line, zxid+1, func(w histWrite, z int64) int { return int(w.zxid - z) })
	if n == len(line) {
		return histWrite{}
	}
	return line[n]
}

// fired checks one-shot watches (P9): each is told of the first write of what it
// was left at, once, and before its session is answered as of that write.
func (c *histCheck) fired() {
	fires := map[int]int{} // armed to its event
	for i := range c.ops {
		if op := &c.ops[i]; op.kind == histFired {
			if _, twice := fires[op.armed]; twice {
				c.fail(op, "a watch fired twice")
			}
			fires[op.armed] = i
		}
	}
	for i := range c.ops {
		op := &c.ops[i]
		if op.kind != histRead || op.armed == 0 {
			continue
		}
		was := op.seen[0].mzxid
		w := c.next(op.keys[0], was)
		at, fired := fires[op.armed]
		if fired {
			ev := &c.ops[at]
			switch {
			case ev.zxid <= 0: // found out when the client had connected again
				if w.zxid == 0 && c.missing[op.keys[0]] == 0 {
					c.fail(ev, "a watch fired without a write")
				}
			case ev.zxid <= was, w.zxid != 0 && ev.zxid > w.zxid, ev.zxid != w.zxid && c.missing[op.keys[0]] == 0:
				c.fail(ev, "a watch left at %#x fired for %#x, not for %#x", was, ev.zxid, w.zxid)
			}
		}
		if w.zxid == 0 || !c.timely {
			continue
		}
		if !fired {
			at = len(c.ops)
		}
		for j := i + 1; j < at; j++ {
			if o := &c.ops[j]; o.session == op.session && o.answered() && o.zxid >= w.zxid {
				c.fail(o, "answered before the watch left at %#x was told of %#x", was, w.zxid)
				break
			}
		}
	}
}

// heard checks recursive watches (P9): between two connections they miss nothing,
// tell everything once and in its order, and before an answer that shows it.
func (c *histCheck) heard() {
	bySession := map[int][]*histOp{}
	for i := range c.ops {
		op := &c.ops[i]
		bySession[op.session] = append(bySession[op.session], op)
	}
	for _, ops := range bySession {
		begin := slices.IndexFunc(ops, func(op *histOp) bool { return op.kind == histResync })
		for i := begin + 1; begin >= 0 && i <= len(ops); i++ {
			if i == len(ops) || ops[i].kind == histResync {
				c.heardSegment(ops[begin:i])
				begin = i
			}
		}
	}
}

// heardSegment checks what a session heard on one connection. It is whole from
// the first answer on to a request that was sent on it.
func (c *histCheck) heardSegment(ops []*histOp) {
	type change struct {
		zxid int64
		key  int
	}
	told := map[change]bool{}
	from, to, last, answer := int64(histNever), int64(0), int64(0), int64(0)
	since := ops[0].call
	for _, op := range ops {
		switch {
		case op.kind == histHeard:
			ch := change{op.zxid, op.keys[0]}
			if told[ch] || op.zxid < last || op.zxid <= answer {
				c.fail(op, "told after %#x, and answered as of %#x", last, answer)
			}
			told[ch], last = true, op.zxid
			from, to = min(from, op.zxid), max(to, op.zxid)
		case op.answered() && op.call > since:
			from = min(from, op.zxid)
			if c.timely {
				answer, to = op.zxid, max(to, op.zxid+1)
			}
		}
	}
	for key, line := range c.lines {
		for _, w := range line {
			if from < w.zxid && w.zxid < to && !told[change{w.zxid, key}] {
				c.fail(ops[0], "not told that register %d was written at %#x, between %#x and %#x", key, w.zxid, from, to)
			}
		}
	}
}
