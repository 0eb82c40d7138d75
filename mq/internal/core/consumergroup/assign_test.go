package consumergroup

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// groupOf builds a group from pairs of a member id and the topics to which that member subscribes.
func groupOf(topics testTopics, members map[string][]string) *Group {
	g := newGroup(&testConfig, "g", topics, 0)
	for _, id := range slices.Sorted(func(yield func(string) bool) {
		for id := range members {
			if !yield(id) {
				return
			}
		}
	}) {
		g.add(&member{id: id, topics: members[id]})
	}
	g.epoch = 1
	return g
}

// loads are how many partitions of each topic members are to have.
func loads(g *Group) map[string]int {
	out := map[string]int{}
	for _, m := range g.sortedMembers {
		out[m.id] = len(m.target)
	}
	return out
}

func TestUniformIsEvenAndMovesLittle(t *testing.T) {
	g := groupOf(testTopics{"a": 7, "b": 2}, map[string][]string{"m1": {"a", "b"}, "m2": {"a", "b"}})
	g.computeTargets()
	require.Equal(t, map[string]int{"m1": 5, "m2": 4}, loads(g))
	before := [][]Partition{g.members["m1"].target, g.members["m2"].target}
	g.add(&member{id: "m3", topics: []string{"a", "b"}})
	g.epoch, g.now = 2, 10
	g.computeTargets()
	require.Equal(t, map[string]int{"m1": 3, "m2": 3, "m3": 3}, loads(g))
	for i, id := range []string{"m1", "m2"} {
		require.Subset(t, before[i], g.members[id].target, "%s keeps what it has", id)
	}
}

// For any subscriptions, each subscribed partition goes to exactly one of its subscribers, and no single move would
// improve the balance.
func TestUniformOnRandomSubscriptions(t *testing.T) {
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 0))
		topics, names := testTopics{}, []string(nil)
		for i := range 1 + rng.IntN(6) {
			names = append(names, fmt.Sprint("t", i))
			topics[names[i]] = rng.IntN(12)
		}
		g := groupOf(topics, nil)
		for round := range 4 {
			for i := range rng.IntN(6) {
				var wants []string
				for _, name := range names {
					if rng.IntN(3) > 0 {
						wants = append(wants, name)
					}
				}
				g.add(&member{id: fmt.Sprint("m", round, i), topics: wants})
			}
			if len(g.sortedMembers) > 0 && rng.IntN(2) == 0 {
				g.remove(g.sortedMembers[rng.IntN(len(g.sortedMembers))])
			}
			g.epoch++
			g.now += 1000
			g.computeTargets()
			checkEven(t, g, topics, seed)
		}
	}
}

func checkEven(t *testing.T, g *Group, topics testTopics, seed uint64) {
	owner := map[Partition]*member{}
	for _, m := range g.sortedMembers {
		for _, p := range m.target {
			require.Nil(t, owner[p], "seed %d: given twice", seed)
			owner[p] = m
		}
	}
	for name, n := range topics {
		wants := slices.DeleteFunc(slices.Clone(g.sortedMembers), func(m *member) bool { return !slices.Contains(m.topics, name) })
		for i := range n {
			has := owner[Partition{topicID(name), int32(i)}]
			if len(wants) == 0 {
				require.Nil(t, has, "seed %d", seed)
				continue
			}
			require.Contains(t, wants, has, "seed %d: %s-%d", seed, name, i)
			for _, m := range wants {
				require.LessOrEqual(t, len(has.target), len(m.target)+1, "seed %d: %s-%d is better with %s than with %s", seed, name, i, m.id, has.id)
			}
		}
	}
}

func TestRangeDividesTopicsAlike(t *testing.T) {
	g := groupOf(testTopics{"a": 5, "b": 5, "c": 1}, map[string][]string{"m1": {"a", "b"}, "m2": {"a", "b", "c"}})
	g.add(&member{id: "z", instance: "i", topics: []string{"a", "b"}, assignor: "range"})
	g.computeTargets()
	of := func(name string, indexes ...int32) (out []Partition) {
		for _, i := range indexes {
			out = append(out, Partition{topicID(name), i})
		}
		return out
	}
	require.Equal(t, slices.Concat(of("a", 0, 1), of("b", 0, 1)), g.members["z"].target, "static members come first")
	require.Equal(t, slices.Concat(of("a", 2, 3), of("b", 2, 3)), g.members["m1"].target)
	require.Equal(t, slices.Concat(of("a", 4), of("b", 4), of("c", 0)), g.members["m2"].target)
}
