package acl

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// ballast makes a list long.
var ballast = Entry{"User:" + strings.Repeat("x", ShortBytesMax), Wildcard, Read, Allow}

func counts(entries []Entry) map[Entry]int {
	n := map[Entry]int{}
	for _, e := range entries {
		n[e]++
	}
	return n
}

func requireHolds(t *testing.T, want []Entry, l List) {
	t.Helper()
	require.True(t, maps.Equal(counts(want), counts(l.Select(everything))))
}

// load returns s with the values of both znodes.
func load(t testing.TB, s Stored, value, journal []byte) Stored {
	s, err := s.WithValue(value)
	require.NoError(t, err)
	s, err = s.WithJournal(journal)
	require.NoError(t, err)
	return s
}

func apply(t testing.TB, s Stored, c Change, journalID int64) Stored {
	value, journal, ok := s.Apply(c, Plan{BytesMax: 512 << 10, JournalID: journalID})
	require.True(t, ok)
	return load(t, s, value, journal)
}

// requireReads checks that a value is read as Decode does, whatever the znode has held before.
func requireReads(t *testing.T, before encodedList, value []byte) {
	want, wantErr := Decode(value)
	got, err := before.read(value)
	require.Equal(t, wantErr, err)
	require.Equal(t, string(Encode(want)), string(got.value))
	requireHolds(t, want, got.List)
}

// One broker changes a list. Others read some versions of its znodes: both, or Kafka's alone, or two of different ages.
func TestStoredAgreesWithItsZnodes(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 6))
	var written, read Stored
	var model []Entry
	journaled := 0
	for step := range int64(300) {
		var c Change
		for range rng.IntN(5) {
			principal := fmt.Sprint("User:", pick(rng, "", "<\n", `"}`+boundary), rng.IntN(4))
			e := Entry{principal, pick(rng, "*", "::1", "0:0:0:0:0:0:0:1"), pick(rng, Read, Write), pick(rng, Allow, Deny)}
			c.Add = append(c.Add, pick(rng, e, e, e, e, e, ballast, Closed()[0]))
		}
		if len(model) > 0 {
			e := pick(rng, model...)
			c.Remove = &Filter{Principal: &e.Principal, Host: pick(rng, nil, &e.Host), Operation: e.Operation, PermissionType: anything}
			if rng.IntN(60) == 0 {
				c.Remove.Principal = nil
			}
		}
		before := len(model)
		model = slices.DeleteFunc(model, func(e Entry) bool { return e.Fits(c.Remove) && !slices.Contains(c.Add, e) })
		require.Len(t, written.List().Removed(c), before-len(model))
		for _, e := range c.Add {
			if !slices.Contains(model, e) {
				model = append(model, e)
			}
		}
		written = apply(t, written, c, min(int64(rng.IntN(40)), 1)*(step+1))
		requireHolds(t, model, written.List())
		require.True(t, written.List().Shows(c))
		require.False(t, written.Torn())

		alone := load(t, Stored{}, written.Value(), nil)
		if written.Journaled() {
			journaled++
			require.True(t, alone.Torn() && alone.List().has(Closed()[0]))
		} else {
			requireHolds(t, model, alone.List())
		}
		mixed := load(t, read, read.Value(), written.Journal())
		if !bytes.Equal(read.Value(), written.Value()) {
			require.False(t, mixed.Journaled())
			requireHolds(t, read.kafkaZnode.Select(everything), mixed.List())
		}
		if value := bytes.Clone(written.Value()); value != nil && !slices.Contains(model, ballast) {
			value[rng.IntN(len(value))] = pick[byte](rng, ' ', '"', ',', 'x', '}')
			requireReads(t, written.kafkaZnode, value)
		}
		if rng.IntN(3) > 0 {
			read = load(t, read, written.Value(), written.Journal())
			requireHolds(t, model, read.List())
		}
	}
	require.Greater(t, journaled, 100)
}

// Apache's tools read Kafka's znode, and write it back with their change, while there is a journal.
func TestJournalKeepsWhatAnotherProgramForbids(t *testing.T) {
	denial, grant := Entry{"User:eve", Wildcard, Read, Deny}, Entry{"User:eve", Wildcard, Read, Allow}
	forget := Change{Remove: &Filter{Principal: &grant.Principal, Operation: anything, PermissionType: anything}}
	for name, c := range map[string]struct {
		first  Entry
		series []Change
		tool   Change
		want   []Entry
	}{
		"a denial that was removed":           {denial, []Change{forget}, Change{Add: []Entry{denial}}, []Entry{ballast, denial}},
		"a denial that was added and removed": {ballast, []Change{{Add: []Entry{denial}}, forget}, Change{Add: []Entry{denial}}, []Entry{ballast, denial}},
		"a grant that was removed and added":  {grant, []Change{forget, {Add: []Entry{grant}}}, forget, []Entry{ballast}},
	} {
		t.Run(name, func(t *testing.T) {
			s := apply(t, Stored{}, Change{Add: []Entry{ballast, c.first}}, 1)
			for i, change := range c.series {
				s = apply(t, s, change, int64(i+2))
			}
			s = load(t, s, apply(t, load(t, Stored{}, s.Value(), nil), c.tool, 0).Value(), s.Journal())
			require.True(t, s.Journaled())
			requireHolds(t, c.want, s.List())
			requireHolds(t, c.want, apply(t, s, Change{}, 0).List())
		})
	}
}

const goldenJournal = `-{"principal":"Vivarium:journal","permissionType":"Deny","operation":"All","host":"7"}
-{"principal":"User:*","permissionType":"Deny","operation":"All","host":"*"}
+{"principal":"User:b","permissionType":"Deny","operation":"Read","host":"*"}
`

func withGoldenJournal(t testing.TB) Stored {
	return apply(t, apply(t, Stored{}, Change{Add: []Entry{ballast}}, 7), Change{Add: []Entry{{"User:b", Wildcard, Read, Deny}}}, 8)
}

func TestJournalFormat(t *testing.T) {
	s := withGoldenJournal(t)
	require.Equal(t, goldenJournal, string(s.Journal()))
	require.Equal(t, Encode([]Entry{ballast, {linkPrincipal, "7", All, Deny}, Closed()[0]}), s.Value())
	folded := apply(t, s, Change{}, 0)
	require.Nil(t, folded.Journal())
	require.Equal(t, Encode([]Entry{ballast, {"User:b", Wildcard, Read, Deny}}), folded.Value())
	require.Nil(t, apply(t, Stored{}, Change{Add: users(200)}, 1).Journal())

	r := Resource{Group, Prefixed, "a/%2F"}
	require.Equal(t, "/kafka-acl-extended/journals/%2Fkafka-acl-extended%2Fprefixed%2FGroup%2Fa%2F%252F", r.JournalPath())
	parsed, ok := ParseJournalPath(r.JournalPath())
	require.True(t, ok)
	require.Equal(t, r, parsed)
	for _, path := range []string{r.Path(), strings.ToLower(r.JournalPath()), "/kafka-acl-extended/journals/%"} {
		_, ok := ParseJournalPath(path)
		require.False(t, ok, path)
	}
}

// The limit counts the ACLs in the journal, and neither the mark nor the guard.
func TestLimitOfAListWithAJournal(t *testing.T) {
	all := append([]Entry{ballast}, users(10)...)
	var s Stored
	for i := range all {
		plan := Plan{BytesMax: len(Encode(all[:len(all)-1])), JournalID: int64(i + 1)}
		value, journal, ok := s.Apply(Change{Add: all[i : i+1]}, plan)
		require.Equal(t, i < len(all)-1, ok, i)
		if ok {
			s = load(t, s, value, journal)
		}
	}
	_, _, ok := s.Apply(Change{Remove: &Filter{Principal: new("User:u1"), Operation: anything, PermissionType: anything}}, Plan{BytesMax: 1})
	require.True(t, ok, "a list above the limit may shrink")
}

func FuzzValue(f *testing.F) {
	before := load(f, Stored{}, Encode(users(12)), nil)
	f.Add(Encode(users(13)))
	f.Add(Encode(slices.Delete(users(12), 5, 6)))
	f.Add(Encode(slices.Concat(users(12), users(12))))
	f.Add([]byte(header + trailer))
	f.Add(slices.Concat([]byte(header), body(before.Value()), []byte(","+trailer)))
	f.Fuzz(func(t *testing.T, value []byte) { requireReads(t, before.kafkaZnode, value) })
}

// A journal is read alike at once and in steps, and one that does not count leaves the resource closed.
func FuzzJournal(f *testing.F) {
	before := withGoldenJournal(f)
	for _, s := range []string{goldenJournal, goldenJournal[:len(goldenJournal)-1], goldenJournal + "+\n", goldenJournal + "\n", "+" + goldenJournal[1:], ""} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, journal []byte) {
		got, err := before.WithJournal(journal)
		want, wantErr := load(t, Stored{}, before.Value(), nil).WithJournal(journal)
		require.Equal(t, wantErr, err)
		requireHolds(t, want.List().Select(everything), got.List())
		if got.Journaled() {
			require.NoError(t, err)
			require.Equal(t, journal, appendEdits(nil, got.journalEdits))
		} else {
			require.Equal(t, Denied, got.List().judge(Client{Principal: ballast.Principal}, Read))
		}
	})
}

func TestChangeOfALongListDecodesLittle(t *testing.T) {
	long := load(t, Stored{}, Encode(users(2000)), nil)
	for _, c := range []Change{
		{Add: []Entry{{"User:new", Wildcard, Write, Allow}}},
		{Remove: &Filter{Principal: new("User:u1000"), Operation: anything, PermissionType: anything}},
	} {
		require.Less(t, testing.AllocsPerRun(1, func() { apply(t, long, c, 0) }), 1000.0)
	}
}

// Additions and deletions one by one write a small part of the list each, folds included.
func TestChangesOfALongListWriteLittle(t *testing.T) {
	const changes = 200
	all := users(6000)
	s, written := load(t, Stored{}, Encode(all[changes/2:]), nil), 0
	for i := range changes {
		c := Change{Add: all[i/2 : i/2+1]}
		if i%2 == 1 {
			c = Change{Remove: &Filter{Principal: &all[29*i].Principal, Operation: anything, PermissionType: anything}}
		}
		next := apply(t, s, c, int64(i+1))
		written += len(next.Journal())
		if !bytes.Equal(next.Value(), s.Value()) {
			written += len(next.Value())
		}
		s = next
	}
	require.Less(t, written/changes, len(s.Value())/30)
}
