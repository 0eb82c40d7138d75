package topology

import (
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

func split(key string) []string {
	if key == "" {
		return nil
	}
	return strings.Split(key, ".")
}

// matchWords is the definition of a topic exchange.
func matchWords(pattern, key []string) bool {
	switch {
	case len(pattern) == 0:
		return len(key) == 0
	case pattern[0] == "#":
		return matchWords(pattern[1:], key) || (len(key) > 0 && matchWords(pattern, key[1:]))
	}
	return len(key) > 0 && (pattern[0] == "*" || pattern[0] == key[0]) && matchWords(pattern[1:], key[1:])
}

func draw(random *rand.Rand, separator string, parts ...string) string {
	drawn := make([]string, random.IntN(6))
	for i := range drawn {
		drawn[i] = parts[random.IntN(len(parts))]
	}
	return strings.Join(drawn, separator)
}

func TestMatchTopic(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for range 20_000 {
		pattern, key := draw(random, ".", "a", "b", "", "*", "#", "#"), draw(random, ".", "a", "b", "", "#")
		if got := matchTopic(pattern, key); got != matchWords(split(pattern), split(key)) {
			t.Fatalf("pattern %q, key %q: %v", pattern, key, got)
		}
	}
	require.False(t, matchTopic(strings.Repeat("#.a.", 60)+"b", strings.Repeat("a.", 127)+"a"), "and it ends")
}

func TestMatchHeaders(t *testing.T) {
	one, two := amqpfield.Int(1), amqpfield.Int32(2)
	headers := amqpfield.Table{{Name: "a", Value: one}, {Name: "x-b", Value: one}}
	binding := amqpfield.Table{{Name: "a", Value: amqpfield.Int32(1)}, {Name: "x-b", Value: two}}
	match := func(mode string, binding amqpfield.Table) bool {
		return matchHeaders(binding.With("x-match", amqpfield.String(mode)), headers)
	}
	require.True(t, matchHeaders(binding, headers))
	require.False(t, match("all-with-x", binding))
	require.True(t, match("any-with-x", binding))
	require.False(t, match("any", binding.With("a", two).With("x-b", one)))
	require.True(t, match("all", nil))
	require.False(t, match("any", nil))
}

func TestTopicsAreValidAndDistinct(t *testing.T) {
	require.Equal(t, "amqp.task_queue-1.eu", QueueTopic("amqp", "/", "task_queue-1.eu", false))
	require.Equal(t, "amqp-shop.exchange.amq.topic", ExchangeTopic("amqp", "shop", "amq.topic"))
	random, owners := rand.New(rand.NewPCG(1, 1)), map[string][3]string{}
	valid, special := regexp.MustCompile(`^[\w.-]{1,239}$`), regexp.MustCompile(`\.(replies|priority\d)$`)
	for range 3000 {
		vhost := []string{"/", "a", "a.a", "a-"}[random.IntN(4)]
		name := draw(random, "", "a", "-", "--", "2d", "40", ".", "@", "exchange.", "replies", "priority1", strings.Repeat("é", 20))
		for kind, topic := range map[string]string{"queue": QueueTopic("amqp", vhost, name, false), "exchange": ExchangeTopic("amqp", vhost, name)} {
			owner := [3]string{kind, vhost, name}
			if former, ok := owners[topic]; (ok && former != owner) || !valid.MatchString(topic) || (kind == "queue" && special.MatchString(topic)) {
				t.Fatalf("%q has the topic %s; before it %q", owner, topic, former)
			}
			owners[topic] = owner
		}
	}
}

func FuzzDecode(f *testing.F) {
	arguments := Arguments{amqpfield.Table{{Name: "x-max-priority", Value: amqpfield.Int32(10)}}}
	golden := `{"format":1,"queue":{"id":"1","vhost":"/","name":"q","arguments":"AAAAFA54LW1heC1wcmlvcml0eUkAAAAK","state":"ready","topic":"amqp.q"}}`
	require.Equal(f, golden, string(Znode{Queue: &Queue{ID: "1", VirtualHost: "/", Name: "q", Arguments: arguments, State: Ready, Topic: "amqp.q"}}.Encode()))
	f.Add([]byte(golden))
	f.Fuzz(func(t *testing.T, data []byte) {
		z, err := Decode(data)
		if err != nil || z.Queue == nil {
			return
		}
		o, _ := z.Queue.Options(nil)
		require.Equal(t, o.Levels()-1, o.Level(255))
		again, err := Decode(z.Encode())
		require.NoError(t, err)
		require.Equal(t, z.Encode(), again.Encode())
	})
}
