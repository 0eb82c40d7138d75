package zk

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseConnectString(t *testing.T) {
	for s, want := range map[string]struct {
		servers string
		chroot  string
	}{
		"h":                               {"h:2181", ""},
		"h:1":                             {"h:1", ""},
		"h1:1, h2,h3:3/app/x":             {"h1:1 h2:2181 h3:3", "/app/x"},
		"h/":                              {"h:2181", ""},
		"[::1],[::1]:7,::1":               {"[::1]:2181 [::1]:7 [::1]:2181", ""},
		"fe80::1%eth0/x":                  {"[fe80::1%eth0]:2181", "/x"},
		"127.0.0.1:2181,,b:1/x":           {"127.0.0.1:2181 b:1", "/x"},
		"a:1;b:2; c:3 d":                  {"a:1 b:2 c:3 d:2181", ""},
		"h1:1/app/x,h2:2/app/x":           {"h1:1 h2:2", "/app/x"},
		"zookeeper://h1:1,h2:2/app":       {"h1:1 h2:2", "/app"},
		"zk://h1:1/app,zk://h2:65535/app": {"h1:1 h2:65535", "/app"},
		"\n h1:1,\n h2:1,\n":              {"h1:1 h2:1", ""},
	} {
		servers, chroot, err := ParseConnectString(s)
		require.NoError(t, err, "%q", s)
		require.Equal(t, want.servers, strings.Join(servers, " "), "%q", s)
		require.Equal(t, want.chroot, chroot, "%q", s)

		cfg := ClientConfig{Servers: []string{s}}
		require.NoError(t, cfg.setDefaults(), "%q", s)
		require.Equal(t, want.servers, strings.Join(cfg.Servers, " "), "%q", s)
		require.Equal(t, want.chroot, cfg.Chroot, "%q", s)
	}
	for s, reason := range map[string]string{
		"": "no server named", ",": "no server named", " ; ": "no server named",
		"/app": `server "/app": no host`, ":2181": `server ":2181": no host`, "a,:1,b": `server ":1": no host`,
		"h/app/": `the chroot "/app/" ends with a slash`, "h//": "ends with a slash", "h/a/../b": "relative component",
		"a:0": `port "0"`, "a:1,b:65536,c": `server "b:65536": port "65536" is not a number from 1 to 65535`, "a:-1": `port "-1"`, "a:": `port ""`, "a:x/y": `port "x"`,
		"a:1:2": `server "a:1:2": neither host:port nor an IPv6 address`, "[::1": "neither", "[::1]7": "neither", "[a]:1": `"a" in brackets`, "1::2::3": "neither",
		"a/x,b/y":           `server "b/y" follows a server with the chroot "/x"`,
		"a/x,b":             `server "b" follows a server with the chroot "/x"`,
		"http://a":          `the scheme "http"`,
		"a?backup=b":        `"a?backup=b" is not a host`,
		"zk://u:secret@h:1": `server "h:1" includes credentials`,
	} {
		_, _, err := ParseConnectString(s)
		require.ErrorIs(t, err, ErrBadArguments, "%q", s)
		require.ErrorContains(t, err, reason, "%q", s)
		require.NotContains(t, err.Error(), "secret")

		_, err = Connect(t.Context(), ClientConfig{Servers: []string{s}})
		require.ErrorContains(t, err, reason, "%q", s)
	}
}

// TestChrootTwice takes a chroot from the servers or from Chroot, not two.
func TestChrootTwice(t *testing.T) {
	cfg := ClientConfig{Servers: []string{"a:1/x", "b:1/x"}, Chroot: "/x"}
	require.NoError(t, cfg.setDefaults())
	require.Equal(t, "/x", cfg.Chroot)
	cfg = ClientConfig{Servers: []string{"a:1", "b:1/x"}, Chroot: "/y"}
	require.ErrorContains(t, cfg.setDefaults(), `the chroot "/x", Chroot is "/y"`)
}
