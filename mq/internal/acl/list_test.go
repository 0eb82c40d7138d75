package acl

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

var everything = &Filter{Operation: anything, PermissionType: anything}

func with(l List, entries ...Entry) List {
	l, _ = l.Apply(Change{Add: entries})
	return l
}

func users(n int) (entries []Entry) {
	for i := range n {
		entries = append(entries, Entry{fmt.Sprint("User:u", i), Wildcard, Read, Allow})
	}
	return entries
}

// requireReads checks that a list reads a value as Decode does, whatever it has held before.
func requireReads(t *testing.T, before List, value []byte) List {
	want, wantErr := Decode(value)
	got, err := before.Read(value)
	require.Equal(t, wantErr, err)
	require.Equal(t, string(Encode(want)), string(got.Value()))
	counts := map[Entry]int{}
	for _, e := range want {
		counts[e]++
	}
	for _, e := range got.Select(everything) {
		if counts[e]--; counts[e] == 0 {
			delete(counts, e)
		}
	}
	require.Empty(t, counts)
	return got
}

// One broker changes a list, and another reads some of its versions, and damaged ones.
func TestListAgreesWithItsValue(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 6))
	var written, read List
	var model []Entry
	for range 400 {
		var c Change
		for range rng.IntN(5) {
			principal := fmt.Sprint("User:", pick(rng, "", "<", `"},`+opening), rng.IntN(8))
			c.Add = append(c.Add, Entry{principal, pick(rng, "*", "::1", "0:0:0:0:0:0:0:1"), pick(rng, Read, Write), Allow})
		}
		if len(model) > 0 {
			e := pick(rng, model...)
			c.Remove = &Filter{Principal: &e.Principal, Host: pick(rng, nil, &e.Host), Operation: e.Operation, PermissionType: anything}
			if rng.IntN(60) == 0 {
				c.Remove.Principal = nil
			}
		}
		before := len(model)
		model = slices.DeleteFunc(model, func(e Entry) bool { return e.Fits(c.Remove) })
		var removed []Entry
		written, removed = written.Apply(c)
		require.Len(t, removed, before-len(model))
		for _, e := range c.Add {
			if !slices.Contains(model, e) {
				model = append(model, e)
			}
		}
		stored, err := Decode(written.Value())
		require.NoError(t, err)
		require.Len(t, stored, len(model))
		require.False(t, slices.ContainsFunc(model, func(e Entry) bool { return !slices.Contains(stored, e) }))
		if value := bytes.Clone(written.Value()); value != nil {
			value[rng.IntN(len(value))] = pick[byte](rng, ' ', '"', ',', 'x', '}')
			requireReads(t, written, value)
		}
		if rng.IntN(3) > 0 {
			read = requireReads(t, read, written.Value())
		}
	}
}

func FuzzListRead(f *testing.F) {
	before := with(List{}, users(12)...)
	f.Add(Encode(users(13)))
	f.Add(Encode(slices.Delete(users(12), 5, 6)))
	f.Add(Encode(slices.Concat(users(12), users(12))))
	f.Add([]byte(header + trailer))
	f.Fuzz(func(t *testing.T, value []byte) { requireReads(t, before, value) })
}

func TestChangeOfALongListDecodesLittle(t *testing.T) {
	long := with(List{}, users(2000)...)
	for _, c := range []Change{
		{Add: []Entry{{"User:new", Wildcard, Write, Allow}}},
		{Remove: &Filter{Principal: new("User:u1000"), Operation: anything, PermissionType: anything}},
	} {
		require.Less(t, testing.AllocsPerRun(1, func() {
			next, _ := long.Apply(c)
			_, _ = long.Read(next.Value())
		}), 1000.0)
	}
}

func TestResourcesOfAPrincipal(t *testing.T) {
	a, b, set := Resource{Topic, Literal, "a"}, Resource{Group, Prefixed, "b"}, new(Set)
	f := &Filter{ResourceType: anything, ResourcePatternType: anything, Principal: new("User:u1"), Operation: anything, PermissionType: anything}
	set.Put(a, with(List{}, users(2)...))
	set.Put(b, with(List{}, users(3)...))
	require.Equal(t, []Resource{a, b}, set.Resources(f))
	before := set.Clone()
	rest, _ := set.List(a).Apply(Change{Remove: f})
	set.Put(a, rest)
	require.Equal(t, []Resource{b}, set.Resources(f))
	set.Put(b, List{})
	require.Empty(t, set.Resources(f))
	require.Equal(t, 1, set.named.Len())
	f.ResourceName = new("b")
	require.Equal(t, []Resource{b}, before.Resources(f))
}
