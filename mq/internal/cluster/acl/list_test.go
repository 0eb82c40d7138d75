package acl

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
)

var everything = &Filter{Operation: anything, PermissionType: anything}

func with(l List, entries ...Entry) List {
	return l.edited(l.editsFor(Change{Add: entries}))
}

func users(n int) (entries []Entry) {
	for i := range n {
		entries = append(entries, Entry{fmt.Sprint("User:u", i), Wildcard, Read, Allow})
	}
	return entries
}

func TestResourcesOfAPrincipal(t *testing.T) {
	a, b, set := Resource{Topic, Literal, "a"}, Resource{Group, Prefixed, "b"}, new(Set)
	f := &Filter{ResourceType: anything, ResourcePatternType: anything, Principal: new("User:u1"), Operation: anything, PermissionType: anything}
	set.Put(a, with(List{}, users(2)...))
	set.Put(b, with(List{}, users(3)...))
	require.Equal(t, []Resource{a, b}, set.Resources(f))
	before := set.Clone()
	set.Put(a, set.List(a).edited(set.List(a).editsFor(Change{Remove: f})))
	require.Equal(t, []Resource{b}, set.Resources(f))
	set.Put(b, List{})
	require.Empty(t, set.Resources(f))
	require.Equal(t, 1, hashtrie.Len(set.resourcesByPrincipal))
	f.ResourceName = new("b")
	require.Equal(t, []Resource{b}, before.Resources(f))
}
