//go:build integration

package node

import (
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/zk"
)

var hostSamples = map[string]nodeHost{
	" a.example\r":  {"a.example", 9092, 2181, 2888, 0},
	"10.0.0.1:9094": {"10.0.0.1", 9094, 2183, 2890, 0},
	"a:1:2:3":       {"a", 1, 2, 3, 0},
	"fd00::1":       {"fd00::1", 9092, 2181, 2888, 0},
	"[::1]:19092":   {"::1", 19092, 12181, 12888, 0},
}

// checkHost: what is accepted can be written in full, and the ensemble reads it as it is meant.
func checkHost(t *testing.T, text string) {
	h, err := parseHost(text)
	if err != nil {
		return
	}
	again, err := parseHost(fmt.Sprintf("%s:%d:%d", peer.HostPort(h.name, h.kafka), h.zookeeper, h.quorum))
	require.NoError(t, err, text)
	require.Equal(t, h, again)
	spec, err := zk.ParseServerSpec(1, h.spec().String())
	require.NoError(t, err, text)
	require.True(t, sameAddresses(spec, h.spec()), text)
}

func TestParseHost(t *testing.T) {
	for text, want := range hostSamples {
		got, err := parseHost(text)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	rng, parts := rand.New(rand.NewPCG(1, 1)), []string{"a", "B", ".", ":", "::1", "[", "]", ":9093", ":1", ":70000", "%", ";", " ", "1.2.3.4"}
	for range 5000 {
		var text strings.Builder
		for range rng.IntN(6) {
			text.WriteString(parts[rng.IntN(len(parts))])
		}
		checkHost(t, text.String())
	}
}

func FuzzParseHost(f *testing.F) {
	for text := range hostSamples {
		f.Add(text)
	}
	f.Fuzz(checkHost)
}

func TestNodeConfigRefused(t *testing.T) {
	for says, cfg := range map[string]Config{
		"there are 0 hosts":         {ID: 1},
		"the id is 0":               {Hosts: []string{"a"}},
		`host 2, ""`:                {ID: 1, Hosts: []string{"a", ""}},
		"want HOST,":                {ID: 1, Hosts: []string{"a,b"}},
		"give three":                {ID: 1, Hosts: []string{"a:2181"}},
		"the others reach":          {ID: 1, Hosts: []string{"0.0.0.0"}},
		"a:9092 is taken by host 1": {ID: 1, Hosts: []string{"a", "A"}},
		"other machines reach a":    {ID: 1, Hosts: []string{"a"}},
		"other machines reach ::":   {ID: 1, Hosts: []string{"localhost"}, ListenHost: "::"},
		"client certificates":       {ID: 1, Hosts: []string{"a"}, TLS: &tls.Config{}},
		"SuperDigest":               {ID: 1, Hosts: []string{"a"}, Server: zk.Config{DisableDigest: true}},
	} {
		_, err := cfg.hosts()
		require.ErrorContains(t, err, says)
	}
}
