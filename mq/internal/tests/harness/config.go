package harness

import (
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// ConfigsByName is the configuration of a group or of a topic.
type ConfigsByName map[string]mq.ConfigEntry

// ByName indexes a configuration.
func ByName(entries []mq.ConfigEntry) ConfigsByName {
	out := make(ConfigsByName, len(entries))
	for _, e := range entries {
		out[e.Name] = e
	}
	return out
}

// leastFile has the required keys. FileOf appends those that a test does not set.
var leastFile = []string{"zookeeper.connect=zk", "listeners=PLAINTEXT://kafka1:9092", "log.dirs=/nowhere/kafka"}

// FileOf parses lines of a server.properties, after it has added the required keys that they lack.
func FileOf(lines string) (*mq.FileConfig, error) {
	var text strings.Builder
	text.WriteString(lines)
	for _, line := range leastFile {
		if key, _, _ := strings.Cut(line, "="); !strings.Contains("\n"+lines, "\n"+key+"=") {
			text.WriteString("\n" + line)
		}
	}
	return mq.ParseConfig("s.properties", strings.NewReader(text.String()))
}

// BrokerOf returns the broker's configuration from FileOf.
func BrokerOf(lines string) (mq.Config, error) {
	f, err := FileOf(lines)
	if err != nil {
		return mq.Config{}, err
	}
	return f.BrokerConfig()
}

// MustBrokerOf is BrokerOf for lines that must be valid.
func MustBrokerOf(t *testing.T, lines string) mq.Config {
	t.Helper()
	c, err := BrokerOf(lines)
	require.NoError(t, err, lines)
	return c
}

// RequireRefused checks that the file is refused with an error about the first of the lines.
func RequireRefused(t *testing.T, lines, says string) {
	t.Helper()
	_, err := BrokerOf("# one\n" + lines)
	key, _, _ := strings.Cut(lines, "=")
	require.ErrorContains(t, err, "mq: s.properties:2: "+key+": ", lines)
	require.ErrorContains(t, err, says, lines)
	require.NotContains(t, err.Error(), "s3cret")
	at, _ := errors.AsType[*mq.ConfigError](err)
	require.Equal(t, []any{"s.properties", 2, key}, []any{at.File, at.Line, at.Key}, lines)
}
