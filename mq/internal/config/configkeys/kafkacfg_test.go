package configkeys

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func parse(text string) *File {
	return Parse("f", strings.NewReader(text), func(string, string) error { return nil })
}

// The list in testdata comes from Apache Kafka itself. TestKafkaBrokerKeys in internal/interop checks that it is
// current.
func TestEveryKeyOfKafkaIsKnown(t *testing.T) {
	listed, err := os.ReadFile("testdata/keys-2.8.2.tsv")
	require.NoError(t, err)
	for line := range strings.Lines(string(listed)) {
		row := strings.Split(strings.TrimRight(line, "\r\n"), "\t")
		k := Find(row[0])
		require.NotNil(t, k, row[0])
		require.Equal(t, row[1:3], []string{k.Type.String(), k.Default}, k.Name)
		if row[3] != "" {
			require.Equal(t, row[3], "["+k.min+",...]", k.Name)
		}
		if k.Default != "" {
			require.Empty(t, parse(k.Name+"="+k.Default).Errors)
		}
	}
	for i := range Keys[1:] {
		require.NotEqual(t, Keys[i].Name, Keys[i+1].Name)
	}
}

func TestListeners(t *testing.T) {
	for text, want := range map[string]string{
		"":                                  "PLAINTEXT :9092 machine:9092",
		"listeners=plaintext://:1":          "PLAINTEXT :1 machine:1",
		"listeners=PLAINTEXT://[::1]:1":     "PLAINTEXT [::1]:1 [::1]:1",
		"host.name=a\nport=1":               "PLAINTEXT a:1 a:1",
		"port=1\nadvertised.host.name=b":    "PLAINTEXT :1 b:1",
		"listeners=PLAINTEXT://a:1\nport=2": "PLAINTEXT a:1 a:1",
		"listeners=PLAINTEXT://0.0.0.0:1\nadvertised.listeners=PLAINTEXT://b:2":                                                                                      "PLAINTEXT 0.0.0.0:1 b:2",
		"listeners=IN://a:1, OUT://:2\nadvertised.listeners=OUT://c:3,IN://a:1\nlistener.security.protocol.map=in:plaintext, OUT:SSL\ninter.broker.listener.name=in": "PLAINTEXT a:1 a:1 SSL :2 c:3",
		"listeners=PLAINTEXT://0.0.0.0:1":           "mq: f:1: listeners: clients cannot connect to 0.0.0.0: name this machine in advertised.listeners",
		"listeners=PLAINTEXT://a:1,PLAINTEXT://a:2": "mq: f:1: listeners: there are two listeners of the name PLAINTEXT",
	} {
		f := parse(text)
		all, _ := f.Listeners(func() string { return "machine" })
		var got []string
		for _, l := range all {
			got = append(got, l.Protocol, l.Address, l.Advertised)
		}
		if len(f.Errors) > 0 {
			got = []string{f.Errors[0].Error()}
		}
		require.Equal(t, want, strings.Join(got, " "), text)
	}
}
