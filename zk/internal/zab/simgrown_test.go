package zab

import (
	"encoding/binary"
	"math/rand/v2"
)

// growFromOne has the first server hold a history that it alone has written, and the others join it with nothing.
func (c *simCluster) growFromOne(r *rand.Rand) {
	c.e.Mark("servers.grown")
	d := &c.nodes[0].disk
	*d = simDisk{has: true, epochs: Epochs{Accepted: 1, Current: 1, VoterMark: true}}
	for counter := range uint32(1 + r.IntN(50)) {
		e := Entry{Zxid: MakeZxid(1, counter+1), Data: binary.BigEndian.AppendUint64(nil, uint64(c.accepted))}
		c.proposed[e.Zxid] = proposal{data: e.Data, prev: d.last(), applied: d.last()}
		c.accepted++
		d.log = append(d.log, e)
		c.history = append(c.history, e)
		c.states = append(c.states, c.states[len(c.states)-1].apply(e))
	}
	c.terms = make(map[uint32]term)
	d.matched = len(d.log)
	for _, nd := range c.nodes[1:] {
		nd.disk = simDisk{newcomer: true}
	}
}
