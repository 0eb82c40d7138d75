package transport

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSeeds(t *testing.T) {
	for text, want := range map[string][]string{
		"a:1":                          {"a:1"},
		"a":                            {"a:9092"},
		" a:1, b ,PLAINTEXT://c:3,":    {"a:1", "b:9092", "c:3"},
		"10.0.0.1":                     {"10.0.0.1:9092"},
		"::1":                          {"[::1]:9092"},
		"[::1]":                        {"[::1]:9092"},
		"[::1]:7":                      {"[::1]:7"},
		"plaintext://kafka.example:92": {"kafka.example:92"},
	} {
		got, err := ParseSeeds([]string{text}, "PLAINTEXT")
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
	for text, wrong := range map[string]string{
		"":            "Seeds is empty",
		" , ":         "Seeds is empty",
		"a:1,b:x":     `"b:x": "x" is not a port`,
		"a:0":         `"0" is not a port`,
		"a:70000":     `"70000" is not a port`,
		"a:":          `"" is not a port`,
		":9092":       `"" is not a host`,
		"SSL://a:1":   "speaks PLAINTEXT, not SSL",
		"a:1:2":       "not an address HOST:PORT",
		"http://a":    "speaks PLAINTEXT, not http",
		"a b:1":       `"a b" is not a host`,
		"[::1":        "not an address HOST:PORT",
		"a:1/cluster": `"1/cluster" is not a port`,
	} {
		_, err := ParseSeeds([]string{text}, "PLAINTEXT")
		require.ErrorContains(t, err, wrong, text)
	}
}
