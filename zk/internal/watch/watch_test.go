package watch

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/script"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

var kindNames = map[string]Kind{"data": Data, "exist": Exist, "child": Child, "persistent": Persistent, "recursive": PersistentRecursive}

var typeNames = map[string]int32{
	"child": jute.WatcherChildren, "data": jute.WatcherData, "any": jute.WatcherAny, "persistent": jute.WatcherPersistent,
	"recursive": jute.WatcherPersistentRecursive, "unknown": 9,
}

// table is a Table of watchers that are numbers.
type table struct {
	t  *Table[int]
	by map[int]*Watcher[int]
}

func newTable() table { return table{New[int](), map[int]*Watcher[int]{}} }

// at returns the watcher that a number stands for.
func (tb table) at(n int) *Watcher[int] {
	if tb.by[n] == nil {
		tb.by[n] = &Watcher[int]{ID: uint64(n), Value: n}
	}
	return tb.by[n]
}

func (tb table) trigger(typ jute.EventType, path string) []int {
	before := &Watcher[int]{ID: 99}
	heard := tb.t.Trigger([]*Watcher[int]{before}, typ, path)
	return values(heard[1:])
}

func values(ws []*Watcher[int]) (vs []int) {
	for _, w := range ws {
		vs = append(vs, w.Value)
	}
	return vs
}

// TestScripts runs the stories of testdata: each line below "do" is add KIND PATH ID, create|delete|set PATH, which
// trigger what the tree's events would, remove|contains TYPE PATH ID, gone ID, stats, paths, or missed KIND EXISTS
// MZXID PZXID REL.
func TestScripts(t *testing.T) {
	script.Walk(t, "testdata", func(t *testing.T, file string) {
		tb := newTable()
		script.Run(t, file, func(t *testing.T, c *script.Cmd) string {
			var out strings.Builder
			for line := range strings.SplitSeq(c.Input, "\n") {
				if answer := runLine(t, tb, strings.Fields(line)); answer != "" {
					fmt.Fprintf(&out, "%s: %s\n", line, answer)
				}
			}
			return out.String()
		})
	})
}

func parentOf(p string) string {
	if i := strings.LastIndex(p, "/"); i > 0 {
		return p[:i]
	}
	return "/"
}

func runLine(t *testing.T, tb table, f []string) string {
	num := func(i int) (n int) {
		_, err := fmt.Sscan(f[i], &n)
		require.NoError(t, err)
		return n
	}
	switch f[0] {
	case "add":
		if !tb.t.Add(f[2], kindNames[f[1]], tb.at(num(3))) {
			return "known"
		}
		return ""
	case "create", "delete", "set":
		own := map[string]jute.EventType{"create": jute.EventCreated, "delete": jute.EventDeleted, "set": jute.EventDataChanged}[f[0]]
		heard := fmt.Sprintf("%v", tb.trigger(own, f[1]))
		if f[0] != "set" {
			heard += fmt.Sprintf(" children %v", tb.trigger(jute.EventChildrenChanged, parentOf(f[1])))
		}
		return heard
	case "remove":
		return fmt.Sprint(tb.t.Remove(f[2], typeNames[f[1]], tb.at(num(3))))
	case "contains":
		return fmt.Sprint(tb.t.Contains(f[2], typeNames[f[1]], tb.at(num(3))))
	case "gone":
		tb.t.RemoveAll(tb.at(num(1)))
		return ""
	case "stats":
		return fmt.Sprintf("%+v", tb.t.Stats())
	case "paths":
		var out []string
		tb.t.ByPath(func(p string, ws []*Watcher[int]) { out = append(out, fmt.Sprint(p, values(ws))) })
		return strings.Join(out, " ")
	case "missed":
		typ, missed := Missed(kindNames[f[1]], f[2] == "there", int64(num(3)), int64(num(4)), int64(num(5)))
		return fmt.Sprint(typ, missed)
	}
	require.Fail(t, "command "+f[0])
	return ""
}

// plain is the simplest possible model of the table.
type plain map[watching]bool

type watching struct {
	path string
	id   int
	kind Kind
}

func (m plain) trigger(typ jute.EventType, p string) []int {
	var heard []int
	child := typ == jute.EventChildrenChanged
	for w := range m {
		here := w.path == p
		above := here || w.path == "/" || strings.HasPrefix(p, w.path+"/")
		once := (w.kind == Data && here && !child) || (w.kind == Child && here && (child || typ == jute.EventDeleted))
		if once {
			delete(m, w)
		}
		if once || (w.kind == Persistent && here) || (w.kind == PersistentRecursive && above && !child) {
			heard = append(heard, w.id)
		}
	}
	slices.Sort(heard)
	return slices.Compact(heard)
}

// check compares the counts of the table with those of the set.
func (m plain) check(t *testing.T, tb table) {
	byPath, recursive := map[string]map[int]bool{}, 0
	data, child := map[watching]bool{}, map[watching]bool{}
	for w := range m {
		at := watching{path: w.path, id: w.id}
		if w.kind != Child {
			data[at] = true
		}
		if w.kind == Child || w.kind == Persistent {
			child[at] = true
		}
		if byPath[w.path] == nil {
			byPath[w.path] = map[int]bool{}
		}
		byPath[w.path][w.id] = true
		if w.kind == PersistentRecursive {
			recursive++
		}
	}
	require.Equal(t, len(byPath), tb.t.Stats().Paths)
	require.Equal(t, recursive, tb.t.recursiveWatches)
	require.Equal(t, []int{len(data), len(child)}, []int{tb.t.Stats().Data, tb.t.Stats().Child})
	bytes := 0
	for p, ids := range byPath {
		require.Len(t, tb.t.paths[p].list, len(ids))
		bytes += len(ids) * (len(p) + pathOverhead)
	}
	watchers, held := 0, 0
	for _, w := range tb.by {
		held += w.Bytes()
		if w.first != nil {
			watchers++
		}
	}
	require.Equal(t, []int{bytes, bytes, watchers}, []int{held, tb.t.Stats().Bytes, tb.t.Stats().Watchers})
}

var kindsOfType = map[int32][]Kind{
	1: {Child}, 2: {Data}, 3: {Data, Child, Persistent, PersistentRecursive}, 4: {Persistent}, 5: {PersistentRecursive},
}

// TestModel compares the table with a plain set of watches on random histories.
func TestModel(t *testing.T) {
	paths := []string{"/", "/a", "/a/b", "/a/b/c", "/ab", "/d"}
	for seed := range uint64(60) {
		rng := rand.New(rand.NewPCG(seed, 1))
		tb, m := newTable(), plain{}
		for range 400 {
			p, id := paths[rng.IntN(len(paths))], rng.IntN(5)
			switch rng.IntN(10) {
			case 0, 1, 2, 3:
				kind := Kind(1 + rng.IntN(5))
				w := watching{p, id, kind}
				if kind == Exist {
					w.kind = Data
				}
				require.Equal(t, !m[w], tb.t.Add(p, kind, tb.at(id)))
				m[w] = true
			case 4, 5, 6, 7:
				typ := jute.EventType(1 + rng.IntN(4))
				require.Equal(t, m.trigger(typ, p), tb.trigger(typ, p), "%v %s", typ, p)
			case 8:
				typ := int32(1 + rng.IntN(6))
				kinds := kindsOfType[typ]
				there := slices.ContainsFunc(kinds, func(k Kind) bool { return m[watching{p, id, k}] })
				require.Equal(t, there, tb.t.Contains(p, typ, tb.at(id)))
				require.Equal(t, len(kinds) > 0, ValidWatcherType(typ))
				if rng.IntN(2) == 0 {
					maps.DeleteFunc(m, func(w watching, _ bool) bool { return w.path == p && w.id == id && slices.Contains(kinds, w.kind) })
					require.Equal(t, there, tb.t.Remove(p, typ, tb.at(id)))
				}
			case 9:
				if rng.IntN(4) == 0 {
					maps.DeleteFunc(m, func(w watching, _ bool) bool { return w.id == id })
					tb.t.RemoveAll(tb.at(id))
				}
			}
			m.check(t, tb)
		}
	}
}

func TestUnknownKindsAndEvents(t *testing.T) {
	tb := newTable()
	require.False(t, tb.t.Add("/a", 0, tb.at(1)))
	require.True(t, tb.t.Add("/a", Persistent, tb.at(1)))
	require.Empty(t, tb.trigger(jute.EventNone, "/a"))
	require.Empty(t, tb.trigger(jute.EventPersistentWatchRemoved, "/a"))
}

func BenchmarkTriggerUnwatched(b *testing.B) {
	tb := newTable()
	for i := range 10_000 {
		tb.t.Add(fmt.Sprint("/other", i), Data, tb.at(i))
	}
	var dst []*Watcher[int]
	b.ReportAllocs()
	for b.Loop() {
		dst = tb.t.Trigger(dst[:0], jute.EventDataChanged, "/some/path/of/a/znode")
	}
}

func BenchmarkTriggerRecursive(b *testing.B) {
	tb := newTable()
	tb.t.Add("/some", PersistentRecursive, tb.at(1))
	var dst []*Watcher[int]
	b.ReportAllocs()
	for b.Loop() {
		dst = tb.t.Trigger(dst[:0], jute.EventDataChanged, "/some/path/of/a/znode")
	}
}

// BenchmarkAddTrigger arms and spends 1,000 one-shot watches of one path.
func BenchmarkAddTrigger(b *testing.B) {
	tb := newTable()
	for id := range 1000 {
		tb.at(id)
	}
	var dst []*Watcher[int]
	b.ReportAllocs()
	for b.Loop() {
		for id := range 1000 {
			tb.t.Add("/a", Data, tb.by[id])
		}
		dst = tb.t.Trigger(dst[:0], jute.EventDataChanged, "/a")
	}
}

// A watch set by getData fires once.
func Example() {
	tb := New[string]()
	client := &Watcher[string]{ID: 7, Value: "client"}
	tb.Add("/config", Data, client)
	for range 2 {
		for _, w := range tb.Trigger(nil, jute.EventDataChanged, "/config") {
			fmt.Println(w.Value, "is told")
		}
	}
	// Output:
	// client is told
}

// The paths of events and of removals are views of buffers that are written over.
func TestPathsAreNotKept(t *testing.T) {
	for name, take := range map[string]func(tb table, path string){
		"removed":   func(tb table, path string) { require.True(t, tb.t.Remove(path, jute.WatcherAny, tb.at(1))) },
		"triggered": func(tb table, path string) { tb.trigger(jute.EventDataChanged, path) },
	} {
		t.Run(name, func(t *testing.T) {
			tb := newTable()
			tb.t.Add("/a", Data, tb.at(1))
			tb.t.Add("/a", Persistent, tb.at(2))
			buf := []byte("/a")
			take(tb, unsafe.String(&buf[0], len(buf)))
			copy(buf, "zz")
			require.True(t, tb.t.Contains("/a", jute.WatcherPersistent, tb.at(2)))
			require.Equal(t, []int{2}, tb.trigger(jute.EventDeleted, "/a"))
			tb.t.RemoveAll(tb.at(2))
			require.Zero(t, tb.t.Stats())
		})
	}
}

// RemoveAll disarms everything that the watcher has: its connection is gone.
func (t *Table[V]) RemoveAll(w *Watcher[V]) {
	for t.RemoveSome(w, 1) {
	}
}
