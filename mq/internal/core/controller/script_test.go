package controller

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/vivarium-go/vivarium/internal/testtools/script"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// stage runs a controller against a scripted ZooKeeper. The controller sees a znode, and its writes are applied, only
// when the script says so.
type stage struct {
	nodes  map[string]Node
	zxid   int64
	c      *Controller
	writes []Write
	reads  []string
	ids    map[string]string // topic ids and what the script calls them
	out    strings.Builder
}

func (s *stage) printf(format string, args ...any) { fmt.Fprintf(&s.out, format+"\n", args...) }

func TestScripts(t *testing.T) {
	script.Walk(t, "testdata", func(t *testing.T, file string) {
		s := &stage{nodes: map[string]Node{}, ids: map[string]string{}}
		script.Run(t, file, func(t *testing.T, cmd *script.Cmd) string {
			s.run(cmd)
			out := s.out.String()
			for id, name := range s.ids {
				out = strings.ReplaceAll(out, id, name)
			}
			s.out.Reset()
			return out
		})
	})
}

func (s *stage) run(c *script.Cmd) {
	switch c.Name {
	case "controller":
		s.c = New(Config{Broker: int32(c.IntOr("broker", 1)), Rand: rand.New(rand.NewPCG(7, 7)), UncleanElection: c.Has("unclean"), ChunkMax: c.IntOr("chunk", 0), WritesMax: c.IntOr("writes", 0)})
		s.writes, s.reads = nil, nil
		for _, p := range slices.Sorted(maps.Keys(s.nodes)) {
			s.c.Put(s.nodes[p])
		}
	case "start":
		s.c.Start(c.Int64("session"), 0)
	case "stop":
		s.c.Stop()
	case "set", "hide":
		s.set(c)
	case "broker":
		s.put(zklayout.BrokerPath(int32(c.Int("id"))), zklayout.EncodeBroker(zklayout.Broker{Incarnation: int64(c.IntOr("incarnation", 1))}), 9, true)
		if c.Has("failover") {
			s.announce(int32(c.Int("id")), int32(c.IntOr("incarnation", 1)))
		}
	case "dial":
		for _, outcome := range c.Positional() {
			s.c.Dialed(Peer{int32(c.Int("id")), int64(c.IntOr("incarnation", 1))}, map[string]Dial{"accepted": DialAccepted, "refused": DialRefused, "failed": DialFailed}[outcome], 1000*int64(c.IntOr("second", 0)))
		}
	case "watched":
		s.printf("%v", s.c.Watched())
	case "refute":
		s.c.Refute()
	case "gone":
		for _, p := range c.Positional() {
			s.remove(p, true)
		}
	case "expire":
		for _, p := range slices.Sorted(maps.Keys(s.nodes)) {
			if s.nodes[p].Owner == c.Int64("session") {
				s.remove(p, !c.Has("unseen"))
			}
		}
	case "do":
		s.do(c)
	case "tree":
		s.tree(c)
	case "shutdown":
		s.c.ShutDown(uint64(c.Int("token")), int32(c.Int("broker")), int64(c.IntOr("incarnation", 1)))
	case "rebalance":
		s.c.Rebalance(c.IntOr("percent", 10))
	default:
		s.request(c)
	}
	if c.Name != "do" && c.Name != "tree" {
		s.drain()
	}
}

// announce writes the incarnation of a broker that knows suspicions.
func (s *stage) announce(broker, incarnation int32) {
	path := zklayout.IncarnationPath(broker)
	s.nodes[path] = Node{Version: incarnation - 1}
	s.put(path, zklayout.EncodeIncarnation(zklayout.Incarnation{Failover: true}), 0, true)
}

func (s *stage) request(c *script.Cmd) {
	token, name := uint64(c.IntOr("token", 1)), c.Positional()[0]
	switch c.Name {
	case "create":
		spec := TopicSpec{Name: name, Partitions: c.IntOr("partitions", 1), Replicas: c.IntOr("replicas", 1), ValidateOnly: c.Has("validate")}
		if a, ok := c.Lookup("assignment"); ok {
			spec.Assignment = parseAssignment(c, a)
		}
		if v, ok := c.Lookup("retention"); ok {
			spec.Config = map[string]string{"retention.ms": v}
		}
		s.c.CreateTopic(token, spec)
	case "grow":
		var a [][]int32
		if text, ok := c.Lookup("assignment"); ok {
			a = parseAssignment(c, text)
		}
		s.c.CreatePartitions(token, name, c.Int("total"), a, c.Has("validate"))
	case "reassign":
		to, _ := c.Lookup("to")
		s.c.Reassign(token, Move{Topic: name, Replicas: parseAssignment(c, to)[0]})
	case "delete":
		s.c.DeleteTopic(token, name, zklayout.ID{})
	case "elect":
		how := Preferred
		if c.Has("unclean") {
			how = Unclean
		}
		s.c.ElectLeader(token, name, int32(c.IntOr("partition", 0)), how)
	default:
		c.Fatalf("no such command")
	}
}

// parseAssignment parses 1,2/2,3, where slashes separate the partitions.
func parseAssignment(c *script.Cmd, text string) [][]int32 {
	var all [][]int32
	for part := range strings.SplitSeq(text, "/") {
		var r []int32
		for b := range strings.SplitSeq(part, ",") {
			n, err := strconv.Atoi(b)
			if err != nil {
				c.Fatalf("%v", err)
			}
			r = append(r, int32(n))
		}
		all = append(all, r)
	}
	return all
}

// set writes a znode as another client would; hide does so without notifying the controller. Topic ids may be given as
// they are printed.
func (s *stage) set(c *script.Cmd) {
	owner := int64(c.IntOr("owner", 0))
	path := c.Positional()[0]
	for id, name := range s.ids {
		path = strings.ReplaceAll(path, "/"+name+"/", "/"+id+"/")
	}
	s.put(path, []byte(c.Input), owner, c.Name == "set")
}

func (s *stage) put(path string, data []byte, owner int64, show bool) {
	s.zxid++
	n := Node{Path: path, Data: data, Mzxid: s.zxid, Owner: owner}
	if was, ok := s.nodes[path]; ok {
		n.Version, n.Owner = was.Version+1, was.Owner
	}
	s.nodes[path] = n
	if show {
		s.c.Put(n)
	}
}

func (s *stage) remove(path string, show bool) {
	s.zxid++
	delete(s.nodes, path)
	if show {
		s.c.Remove(path, s.zxid)
	}
}

// multi applies a write atomically.
func (s *stage) multi(ops []zklayout.Op, session int64) bool {
	saved := maps.Clone(s.nodes)
	for _, op := range ops {
		n, ok := s.nodes[op.Path]
		fits := ok && (op.Version == zklayout.AnyVersion || op.Version == n.Version)
		switch {
		case op.Type == zklayout.OpCreate && !ok:
			owner := int64(0)
			if op.Ephemeral {
				owner = session
			}
			s.zxid++
			s.nodes[op.Path] = Node{Path: op.Path, Data: op.Data, Mzxid: s.zxid, Owner: owner}
			continue
		case op.Type == zklayout.OpCheck && fits:
			continue
		case op.Type == zklayout.OpSet && fits:
			s.zxid++
			s.nodes[op.Path] = Node{Path: op.Path, Data: op.Data, Version: n.Version + 1, Mzxid: s.zxid, Owner: n.Owner}
			continue
		case op.Type == zklayout.OpDelete && fits:
			delete(s.nodes, op.Path)
			continue
		}
		s.nodes = saved
		s.printf("  refused: %s %s", op.Type, op.Path)
		return false
	}
	return true
}

// do carries out the pending work until none is left. "do unanswered" withholds the outcome of the first write, "do
// lost" drops that write, and "do once" stops after the work that is pending now.
func (s *stage) do(c *script.Cmd) {
	for first := true; len(s.writes)+len(s.reads) > 0; first = false {
		writes, reads := s.writes, s.reads
		s.writes, s.reads = nil, nil
		for i, w := range writes {
			outcome := zklayout.Refused
			odd := first && i == 0
			if (odd && c.Has("lost")) || s.multi(w.Ops, int64(c.IntOr("session", 5))) {
				outcome = zklayout.Committed
			}
			if odd && (c.Has("lost") || c.Has("unanswered")) {
				outcome = zklayout.Unknown
			}
			s.printf("%s: %s", w.Reason, outcome)
			s.c.Done(w.ID, outcome)
		}
		for _, p := range reads {
			s.printf("reads %s", p)
			if n, ok := s.nodes[p]; ok {
				s.c.Put(n)
			} else {
				s.c.Remove(p, 0)
			}
			s.c.ReadDone(p, true)
		}
		s.drain()
		if c.Has("once") {
			return
		}
	}
}

func (s *stage) drain() {
	for rd, ok := s.c.Ready(); ok; rd, ok = s.c.Ready() {
		if rd.Role != nil {
			s.printf("active %v, epoch %d", rd.Role.Active, rd.Role.Epoch)
		}
		for _, w := range rd.Writes {
			s.printf("wants: %s (%d operations)", w.Reason, len(w.Ops))
		}
		for _, r := range rd.Replies {
			s.name(r.Topic.ID, fmt.Sprintf("ID%d", r.Token))
			s.printf("reply %d: %d %s", r.Token, r.Code, strings.ReplaceAll(fmt.Sprint(r.Text, r.Topic.Replicas, r.Remaining), "[]", ""))
		}
		for _, n := range rd.Notes {
			s.printf("note: %s", n)
		}
		s.writes = append(s.writes, rd.Writes...)
		s.reads = append(s.reads, rd.Reads...)
	}
}

func (s *stage) name(id zklayout.ID, name string) {
	if !id.IsZero() {
		s.ids[id.String()] = name
	}
}

// tree prints the znodes below a path, but for registrations.
func (s *stage) tree(c *script.Cmd) {
	for _, p := range slices.Sorted(maps.Keys(s.nodes)) {
		n := s.nodes[p]
		if strings.HasPrefix(p, c.Positional()[0]) && !strings.HasPrefix(p, zklayout.BrokerIDsPath) {
			if ref := zklayout.ParsePath(p); ref.Kind == zklayout.KindTopicID {
				if s.ids[ref.ID.String()] == "" {
					s.name(ref.ID, fmt.Sprintf("ID%c", 'a'+len(s.ids)))
				}
			}
			s.printf("%s v%d %s", p, n.Version, n.Data)
		}
	}
}
