package table

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// tree is a value of two releases, which differ in the type of its Label.
type tree[L any] struct {
	Count  int                `json:",omitzero"`
	Label  L                  `json:",omitzero"`
	Data   any                `json:",omitzero"`
	Next   *tree[L]           `json:",omitzero"`
	Items  []tree[L]          `json:",omitempty"`
	ByName map[string]tree[L] `json:",omitempty"`
}

type (
	plainLabel    struct{}
	colouredLabel struct{ Colour string }
)

// The release with all fields decodes every number exactly, and makes the same edit. The release without them must
// store an equal value. It may refuse only an edit that changes, moves or removes the items of a list.
func TestUpdateEqualsAnEditOfTheExactValue(t *testing.T) {
	for _, seed := range sim.Seeds(t, "1-10", "1-2") {
		rng := rand.New(rand.NewPCG(seed, 0))
		for range 100 {
			stored, err := json.Marshal(drawTree(rng, 3))
			require.NoError(t, err)
			editSeed := rng.Uint64()
			want := decodeExactly(t, stored)
			editsItems := editTree(rand.New(rand.NewPCG(editSeed, 0)), &want)

			got, err := new(Table[tree[plainLabel]]).update(stored, func(v *tree[plainLabel]) error {
				editTree(rand.New(rand.NewPCG(editSeed, 0)), v)
				return nil
			})
			refused := errors.Is(err, errFieldsDisplaced) || errors.Is(err, errNumbersAlike)
			if refused && editsItems {
				continue
			}
			require.NoError(t, err, "seed %d: %s", seed, stored)
			require.Equal(t, encoded(t, want), encoded(t, decodeExactly(t, got)), "seed %d: %s", seed, stored)
		}
	}
}

func decodeExactly(t *testing.T, data []byte) (v tree[colouredLabel]) {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	require.NoError(t, decoder.Decode(&v), "%s", data)
	return v
}

func encoded(t *testing.T, v tree[colouredLabel]) string {
	data, err := json.Marshal(v)
	require.NoError(t, err)
	return string(data)
}

func drawTree(rng *rand.Rand, depth int) tree[colouredLabel] {
	v := tree[colouredLabel]{Count: rng.IntN(3), Data: drawData(rng, depth), ByName: map[string]tree[colouredLabel]{}}
	if rng.IntN(6) == 0 {
		v.Label.Colour = fmt.Sprint("colour ", rng.IntN(1000))
	}
	if depth == 0 {
		return v
	}
	if rng.IntN(2) == 0 {
		v.Next = new(drawTree(rng, depth-1))
	}
	for range rng.IntN(3) {
		v.Items = append(v.Items, drawTree(rng, depth-1))
	}
	for i := range rng.IntN(3) {
		v.ByName[fmt.Sprint(i)] = drawTree(rng, depth-1)
	}
	return v
}

// drawData draws the content of an any. Some of its numbers are rounded to the same float64.
func drawData(rng *rand.Rand, depth int) any {
	switch kind := rng.IntN(8); {
	case kind == 0 && depth > 0:
		return []any{drawData(rng, depth-1), drawData(rng, depth-1), drawData(rng, depth-1)}
	case kind == 1 && depth > 0:
		return map[string]any{"a": drawData(rng, depth-1), "b": drawData(rng, depth-1)}
	case kind == 2:
		return rng.Int64()
	case kind == 3:
		return int64(1)<<60 + rng.Int64N(4)*8
	case kind == 4:
		return json.Number(fmt.Sprintf("0.%d1", uint64(1e19)+rng.Uint64N(1e18)))
	case kind == 5:
		return rng.IntN(10)
	}
	return nil
}

// editTree makes one random edit, and reports whether that changes, moves or removes items of a list.
func editTree[L any](rng *rand.Rand, v *tree[L]) (editsItems bool) {
	names := slices.Sorted(maps.Keys(v.ByName))
	data, isList := v.Data.([]any)
	switch kind := rng.IntN(14); {
	case kind < 2 && v.Next != nil:
		return editTree(rng, v.Next)
	case kind < 4 && len(names) > 0:
		entry := v.ByName[names[0]]
		editsItems = editTree(rng, &entry)
		v.ByName[names[0]] = entry
		return editsItems
	case kind == 4 && len(v.Items) > 0:
		editTree(rng, &v.Items[rng.IntN(len(v.Items))])
		return true
	case kind == 5 && len(v.Items) > 0:
		v.Items = v.Items[1:]
		return true
	case kind < 7 && isList:
		v.Data = data[1:]
		return true
	case kind == 7 && isList:
		v.Data = append(data, "new")
	case kind == 8:
		v.Items = append(v.Items, tree[L]{Count: 7})
	case kind == 9:
		v.Items = nil
	case kind == 10:
		v.Next = nil
	case kind == 11 && len(names) > 0:
		delete(v.ByName, names[0])
	case kind == 12:
		v.Data = "replaced"
	default:
		v.Count = (v.Count + 1) % 3
	}
	return false
}
