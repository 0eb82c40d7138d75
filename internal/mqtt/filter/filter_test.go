package filter

import (
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCheck(t *testing.T) {
	long := strings.Repeat("/", lengthMax)
	for _, both := range []string{"a", "/", "a//b c/", "$SYS/ü", "$share", "$share/g/a", long} {
		require.NoError(t, CheckName(both))
		require.NoError(t, Check(both))
	}
	for _, filter := range []string{"#", "+", "/+/", "a/+/#", "$share/g/#"} {
		require.Error(t, CheckName(filter), filter)
		require.NoError(t, Check(filter), filter)
	}
	for _, neither := range []string{"", "a#", "#/", "a/#/b", "++", "a/+b", "\x00", "\xff", "$share/+/a", "$share/g/a#", long + "/"} {
		require.Error(t, CheckName(neither), neither)
		require.Error(t, Check(neither), neither)
	}
	for _, shared := range []string{"$share/", "$share/g", "$share/g/", "$share//a"} {
		require.ErrorContains(t, Check(shared), "$share/GROUP/FILTER", shared)
	}
}

func TestMatch(t *testing.T) {
	names := []string{"a", "a/", "a/b", "a/b/c", "/", "/a", "$a", "$a/b", "a/$b"}
	for filter, want := range map[string]string{
		"#": "a a/ a/b a/b/c / /a a/$b", "+": "a", "+/+": "a/ a/b / /a a/$b", "/+": "/ /a", "+/b": "a/b",
		"a/#": "a a/ a/b a/b/c a/$b", "a/+/#": "a/ a/b a/b/c a/$b", "a/": "a/", "$a/#": "$a $a/b", "A": "",
	} {
		var got []string
		for _, name := range names {
			if Match(filter, name) {
				got = append(got, name)
			}
		}
		require.Equal(t, want, strings.Join(got, " "), filter)
	}
}

// model is Match as a regular expression.
func model(filter string) func(name string) bool {
	pattern := strings.NewReplacer(`/#`, `(/.*)?`, `#`, `.*`, `\+`, `[^/]*`).Replace(regexp.QuoteMeta(filter))
	re, wild := regexp.MustCompile("(?s)^"+pattern+"$"), filter[0] == '+' || filter[0] == '#'
	return func(name string) bool { return re.MatchString(name) && (!wild || name[0] != '$') }
}

// Half of the seeds draw topics that end around depthMax.
func TestTriesAgreeWithModel(t *testing.T) {
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 0))
		draw := func(levels ...string) string {
			topic := slices.Repeat([]string{"p/"}, int(seed%2)*(depthMax-2))
			for range rng.IntN(4) {
				topic = append(topic, levels[rng.IntN(len(levels))], "/")
			}
			return strings.Join(topic, "")
		}
		var filters Filters[int]
		var names Names[int]
		wantFilters, wantNames, models := map[string]int{}, map[string]int{}, map[string]func(string) bool{}
		for step := range 150 {
			filter := draw("a", "", "$b", "+") + []string{"a", "+", "#"}[rng.IntN(3)]
			name := draw("a", "", "$b") + []string{"a", "$b", "a/"}[rng.IntN(3)]
			models[filter] = model(filter)
			change(t, &filters.trie, wantFilters, filter, step)
			change(t, &names.trie, wantNames, name, step)
			requireMatches(t, seed, wantFilters, filters.Matching(name), func(f string) bool { return models[f](name) })
			requireMatches(t, seed, wantNames, names.Matching(filter), models[filter])
		}
		for filter := range wantFilters {
			require.True(t, filters.Delete(filter))
		}
		require.Zero(t, filters, "seed %d: nodes are left", seed)
	}
}

// change sets or, at each third step, deletes a topic in both the trie and the map.
func change(t *testing.T, got *trie[int], want map[string]int, topic string, step int) {
	wantValue, had := want[topic]
	value, has := got.Get(topic)
	require.Equal(t, wantValue, value)
	require.Equal(t, had, has)
	if step%3 == 0 {
		delete(want, topic)
		require.Equal(t, had, got.Delete(topic))
	} else {
		want[topic] = step
		got.Set(topic, step)
	}
	require.Equal(t, len(want), got.Len())
}

func requireMatches(t *testing.T, seed uint64, all map[string]int, got func(func(string, int) bool), matches func(string) bool) {
	want, count := maps.Clone(all), 0
	maps.DeleteFunc(want, func(topic string, _ int) bool { return !matches(topic) })
	require.Equal(t, want, maps.Collect(got), "seed %d", seed)
	for range got {
		count++
	}
	require.Len(t, want, count, "seed %d: a topic came twice", seed)
	for range got {
		count--
		if count <= len(want)/2 {
			break // the runtime panics if the search goes on
		}
	}
}

func TestManyLevelsTakeFewNodes(t *testing.T) {
	topic := strings.Repeat("/", lengthMax)
	require.Less(t, testing.AllocsPerRun(1, func() { new(Names[int]).Set(topic, 1) }), 100.0)
}

func FuzzMatch(f *testing.F) {
	f.Add("a/+/#", "a//b")
	f.Add("#", "$a")
	f.Add(strings.Repeat("+/", depthMax)+"#", strings.Repeat("/", depthMax))
	f.Fuzz(func(t *testing.T, filter, name string) {
		if Check(filter) != nil || CheckName(name) != nil || len(filter) > 500 {
			return
		}
		_, filter = SplitShared(filter)
		var filters Filters[int]
		var names Names[int]
		filters.Set(filter, 1)
		names.Set(name, 1)
		want := model(filter)(name)
		require.Equal(t, want, Match(filter, name))
		require.Equal(t, want, len(maps.Collect(filters.Matching(name))) == 1)
		require.Equal(t, want, len(maps.Collect(names.Matching(filter))) == 1)
	})
}
