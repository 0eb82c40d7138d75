package topology

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

func TestPatterns(t *testing.T) {
	for text, want := range map[string]string{
		`b`:                     "amq.b ab b)",
		`^(?!amq\.)`:            "ab b) c",
		`^(?!(amq\.|c)|b[)]).*`: "ab",
		`^(?!a)(b\)|c)$`:        "b) c",
	} {
		var p Pattern
		require.NoError(t, p.UnmarshalText([]byte(text)))
		matched := slices.DeleteFunc(strings.Fields("amq.b ab b) c"), func(name string) bool { return !p.Matches(name) })
		require.Equal(t, strings.Fields(want), matched, text)
	}
	for _, text := range []string{`^(?!a`, `^(?!a)b|c`, `a(?!b)`, `^(?!a)(?!b)`} {
		require.Error(t, new(Pattern).UnmarshalText([]byte(text)), text)
	}
}

// settings makes arguments of words such as "max-length=3".
func settings(words string) (a Arguments) {
	for word := range strings.FieldsSeq(words) {
		name, text, _ := strings.Cut(word, "=")
		a.Table = a.With(name, amqpfield.String(text))
		if n, err := strconv.ParseInt(text, 10, 64); err == nil {
			a.Table = a.With(name, amqpfield.Int(n))
		}
	}
	return a
}

func TestOnePolicyCombinesWithTheArguments(t *testing.T) {
	var all Pattern
	require.NoError(t, all.UnmarshalText(nil))
	host := &Host{Policies: []Policy{
		{Pattern: all, ApplyTo: "all", Definition: settings("expires=1")},
		{Pattern: all, ApplyTo: "all", Priority: 2, Definition: settings("delivery-limit=30 overflow=reject-publish")},
		{Pattern: all, ApplyTo: "queues", Priority: 1, Definition: settings("max-length=5 message-ttl=5 overflow=reject-publish")},
		{Pattern: all, ApplyTo: "exchanges", Priority: 3, Definition: settings("expires=1")},
	}}
	for declared, want := range map[string]string{
		"x-max-length=3 x-message-ttl=9 x-overflow=drop-head":          "x-max-length=3 x-message-ttl=5 x-overflow=drop-head",
		"x-queue-type=quorum x-delivery-limit=-1 x-overflow=drop-head": "x-queue-type=quorum x-delivery-limit=30 x-overflow=reject-publish",
	} {
		got := host.effectiveArguments(&Queue{Arguments: settings(declared)})
		require.True(t, settings(want).Equal(got), "%s gives %s", declared, got)
	}
}

func TestNewLevelsAreStrictUpToTen(t *testing.T) {
	for most := range 256 {
		o := Options{PriorityMax: int64(most)}
		o.levels = o.NewLevels()
		require.Equal(t, min(most+1, 16), o.Levels())
		for priority := range min(most, 11) + 1 {
			require.Equal(t, priority, o.Level(uint8(priority)))
		}
	}
}
