package share

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzSenders(f *testing.F) {
	for _, name := range []string{"mailers", "a/b, 100% *", WaitEnded, " \xff "} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, queue string) {
		joined := JoinSenders([]Senders{SendersOf(queue, []string{"mail", "mail.priority1"}), SendersOf("other", []string{"sms"})})
		want := []Sender{{"mail", queue}, {"mail.priority1", ""}, {"sms", "other"}}
		require.Equal(t, want, slices.Collect(joined.All()))

		// Whatever a client sends, one change satisfies each entry. Otherwise every request would write to ZooKeeper.
		for sender := range Senders(queue).All() {
			config := map[string]string{KeyAwaited: "audit"}
			changes := sender.MissingSettings(config)
			config[KeyKeepUnfinished] = *changes[KeyKeepUnfinished]
			if added := changes[KeyAwaited]; added != nil {
				config[KeyAwaited] = JoinAwaited(config[KeyAwaited], *added)
			}
			require.Nil(t, sender.MissingSettings(config))
		}
	})
}

func TestSenderMissesNothing(t *testing.T) {
	for name, config := range map[string]map[string]string{
		"it is listed":      {KeyKeepUnfinished: "true", KeyAwaited: "audit,mailers"},
		"the list is full":  {KeyKeepUnfinished: "true", KeyAwaited: strings.Repeat("a", SourcesBytesMax-len("mailers"))},
		"the topic deletes": {KeyDeleteFinished: "true"},
	} {
		require.Nil(t, Sender{"mail", "mailers"}.MissingSettings(config), name)
	}
}
