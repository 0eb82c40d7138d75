package hashtrie

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// Every version keeps the entries that it had, whatever happens to later ones.
func TestVersionsAgreeWithGoMaps(t *testing.T) {
	const keys = 600
	rng := rand.New(rand.NewPCG(1, 2))
	m, model := Map[string, int]{}, map[string]int{}
	versions := map[Map[string, int]]map[string]int{}
	for step := range 4000 {
		key := strconv.Itoa(rng.IntN(keys))
		if rng.IntN(4000) > step {
			m, model[key] = With(m, key, step), step
		} else {
			m = Without(m, key)
			delete(model, key)
		}
		if step%200 == 0 {
			versions[m] = maps.Clone(model)
		}
	}
	for version, want := range versions {
		require.Equal(t, want, maps.Collect(All(version)))
		require.Equal(t, len(want), Len(version))
		var changed []string
		for i := range keys {
			value, had := want[strconv.Itoa(i)]
			if now, has := model[strconv.Itoa(i)]; now != value || has != had {
				changed = append(changed, strconv.Itoa(i))
			}
			if got, ok := Lookup(version, strconv.Itoa(i)); got != value || ok != had {
				t.Fatalf("key %d: got %d, %v, want %d, %v", i, got, ok, value, had)
			}
		}
		slices.Sort(changed)
		require.Equal(t, changed, slices.Sorted(Changed(m, version)))
		require.Equal(t, changed, slices.Sorted(Changed(version, m)))
	}
	for range Changed(m, Map[string, int]{}) {
		break
	}
	for range All(m) {
		break
	}
	for key := range All(m) {
		m = Without(m, key)
	}
	require.Zero(t, m)
}

func TestEqualHashes(t *testing.T) {
	var root *node[int, int]
	for key := range 2 * leafMax {
		root = with(root, &entry[int, int]{7, key, key}, 0)
	}
	require.Len(t, maps.Collect(All(Map[int, int]{root: root})), 2*leafMax)
	for key := range 2 * leafMax {
		root = without(root, 7, key, 0)
	}
	require.Nil(t, root)
}
