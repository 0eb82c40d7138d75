package zkdiff

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// TestDiffRoles is TestDiff with reconfigurations that change the roles of servers
// that run, each in turn, so that the leader's is among them. There clients lose
// their connections over it, now before the answer, now behind it, and those of
// other servers, too, when the leader goes. So in the step that does so nothing is
// compared but whether it was refused; every session then goes on on a new
// connection, and from there on all must be the same again: configuration,
// ephemerals, what setWatches tells of the time between.
func TestDiffRoles(t *testing.T) {
	p := newDiffPair(generateRoleDiff, func() (ours, theirs *harness.DiffTarget) {
		theirs = harness.StartApacheZKs39(t, 3, "reconfigEnabled=true\nstandaloneEnabled=true\n")
		ours = configOurs(t, 3, true)
		nameAddresses(t, ours)
		nameAddresses(t, theirs)
		return ours, theirs
	})
	if *diffScriptFile != "" {
		p.one(t)
		return
	}
	p.random(t, 2, 1)
	require.NotZero(t, p.sum.ops["role"])
	require.NotZero(t, p.sum.events)
	p.report(t)
}

// roleLine is a member's line of a configuration.
func roleLine(id int, observer bool) string {
	role := "participant"
	if observer {
		role = "observer"
	}
	return fmt.Sprintf("server.%[1]d=addr%[1]d:%[2]s;client%[1]d", id, role)
}

// generateRoleDiff draws changes of roles, to observer and back, one at a time and
// by list, and between them what clients do.
func generateRoleDiff(seed uint64, _ int) []diffStep {
	g := &diffGen{rng: rand.New(rand.NewPCG(seed, 8)), slots: 3, open: true}
	super := quoted("super:secret")
	steps := []diffStep{
		{Op: "connect"},
		{Op: "auth", diffArgs: diffArgs{Scheme: "digest", Data: &super}},
		{Op: "role", Conf: &diffConf{Members: new(diffMembers)}}, // what an earlier sequence left
		{Slot: 1, Op: "connect"},
		{Slot: 2, Op: "connect"},
	}
	for slot := range 3 {
		steps = append(steps,
			diffStep{Slot: slot, Op: "create", diffArgs: diffArgs{Path: quoted(fmt.Sprintf("%s/e%d", diffRootMark, slot)), Flags: 1, ACL: diffOpen}},
			diffStep{Slot: slot, Op: "getData", diffArgs: diffArgs{Path: zk.ConfigPath, Watch: true}},
			diffStep{Slot: slot, Op: "addWatch", diffArgs: diffArgs{Path: diffRootMark, Flags: 1}})
	}
	first := g.rng.IntN(3)
	for n := range 3 {
		id := 1 + (first+n)%3
		if other := 1 + id%3; g.chance(50) { // one participant is too few there
			both := strings.Join([]string{roleLine(id, true), roleLine(other, true), roleLine(1+other%3, false)}, ",")
			steps = append(steps, diffStep{Op: "role", Conf: &diffConf{Members: &both}})
		}
		for _, observer := range []bool{true, false} {
			conf := &diffConf{Joining: new(roleLine(id, observer))}
			if g.chance(50) {
				all := strings.Replace(diffMembers, roleLine(id, false), roleLine(id, observer), 1)
				conf = &diffConf{Members: &all}
			}
			steps = append(steps, diffStep{Op: "role", Conf: conf})
			steps = append(steps, g.betweenRoles()...)
		}
	}
	return steps
}

// betweenRoles is what clients do: each asks for its watches, and looks around.
func (g *diffGen) betweenRoles() (steps []diffStep) {
	for slot := range 3 {
		steps = append(steps, diffStep{Slot: slot, Op: "setWatches2", Rel: "seen", Lists: [5][]quoted{{zk.ConfigPath}, {}, {diffRootMark}, {}, {diffRootMark}}})
	}
	for range 8 {
		st := diffStep{Slot: g.rng.IntN(3), Op: pick(g, "getData", "getChildren2", "create", "getEphemerals", "setData")}
		st.Path, st.ACL, st.Flags, st.Version = diffRootMark, diffOpen, 3, -1
		switch st.Op {
		case "getData":
			st.Path, st.Watch = zk.ConfigPath, g.chance(50)
		case "create":
			st.Path += "/s-"
		}
		steps = append(steps, st)
	}
	return steps
}

var diffRole = regexp.MustCompile(`server\.(\d)=addr\d:(\w+)`)

// role sends a reconfiguration that changes roles, waits until every server has its
// own, and moves all sessions to new connections.
func (r *diffRun) role(s *diffSlot, st *diffStep, step int) {
	before, seen := len(s.stream), s.seen
	reconfig := *st
	reconfig.Op = "reconfig"
	r.request(s, &reconfig, step)
	for _, e := range s.stream[before:] {
		if strings.HasPrefix(e.text, "reconfig: -") {
			return
		}
	}
	s.stream, s.seen = s.stream[:before], seen
	r.say(s, step, "role: done")
	if r.observers == nil {
		r.observers = map[int]bool{}
	}
	for _, text := range []*string{st.Conf.Joining, st.Conf.Members} {
		if text == nil {
			continue
		}
		for _, m := range diffRole.FindAllStringSubmatch(*text, -1) {
			id, _ := strconv.Atoi(m[1])
			r.observers[id] = m[2] == "observer"
		}
	}
	if !r.settled() {
		r.say(s, step, "roles are not what they should be")
	}
	for n, other := range r.slots {
		if other.session == 0 || other.ended {
			continue
		}
		other.drop()
		r.again(other, n, step)
	}
}

// settled waits until every server says that it has its role, one of them the
// leader's.
func (r *diffRun) settled() bool {
	for deadline := time.Now().Add(diffPatience); time.Now().Before(deadline); <-time.After(20 * time.Millisecond) {
		modes := map[string]int{}
		for i, address := range r.tg.Servers {
			text, _ := harness.FourLetterWord(address, "srvr")
			for _, mode := range []string{"leader", "follower", "observer"} {
				if strings.Contains(text, "Mode: "+mode+"\n") && r.observers[i+1] == (mode == "observer") {
					modes[mode]++
				}
			}
		}
		if modes["leader"] == 1 && modes["leader"]+modes["follower"]+modes["observer"] == len(r.tg.Servers) {
			return true
		}
	}
	return false
}

// again takes a session up on a new connection, with the identities that it had. A
// server may go once more.
func (r *diffRun) again(s *diffSlot, n, step int) {
	stream := s.stream
	for deadline := time.Now().Add(diffPatience); time.Now().Before(deadline); <-time.After(20 * time.Millisecond) {
		s.stream = stream
		r.attach(s, &diffStep{Slot: n, Op: "attach"}, step)
		if s.nc == nil {
			continue
		}
		r.identify(s, n, step)
		if s.nc != nil {
			return
		}
	}
}
