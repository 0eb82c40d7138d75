package address

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/security/secret"
)

func TestZookeeperInMemoryHasNoOptions(t *testing.T) {
	_, err := ZK.Parse("mem:?retention=10m")
	require.ErrorContains(t, err, "nothing may follow mem:")
}

func TestNodeAndZookeeperForms(t *testing.T) {
	for text, want := range map[string]Address{
		"node:d":                {Dir: "d", Node: &Node{ID: 1, Hosts: []Host{{Name: "127.0.0.1"}}}},
		"node:///d?port=7:8":    {Dir: "/d", Node: &Node{ID: 1, Hosts: []Host{{"127.0.0.1", []int{7, 8}}}}},
		"node:d ?id=1":          {Dir: "d", Node: &Node{ID: 1, Hosts: []Host{{Name: "127.0.0.1"}}}},
		"zk://a:1,b/x/y/":       {Seeds: []string{"a:1", "b"}, Chroot: "/x/y"},
		"zk://a?secret-file=/s": {Seeds: []string{"a"}, SecretFile: "/s"},
		"node:d?hosts=a,-,[::1]:7&id=3&listen=::&secret-file=s": {
			Dir: "d", SecretFile: "s", Node: &Node{ID: 3, Listen: "::", Hosts: []Host{{Name: "a"}, {Name: "-"}, {"::1", []int{7}}}},
		},
	} {
		got, err := ZK.Parse(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
}

func TestNodeErrors(t *testing.T) {
	const closed = "node:d?secret-file=s&"
	line := secret.New()
	for text, want := range map[string]string{
		"node:?hosts=a":                 "directory is missing",
		"node:d&hosts=a,b,c":            "write ?",
		"node:d&port=9093":              "write ?",
		"node:d&id=2?hosts=a,b":         "write ?",
		"node:d?hosts=a":                "needs secret-file",
		"node:d?secret-file=":           "exactly one value",
		"node:d?id=2":                   `need "hosts"`,
		"node:d?listen=0.0.0.0":         `need "hosts"`,
		"node:d?port=0":                 "not a port",
		"node:d?network=tcp":            `is not "custom"`,
		"node:d&network=custom":         "write ?",
		"node:d?unlisted=client":        `needs "hosts"`,
		"node:d?unlisted=true":          `is not "client"`,
		"node:d&unlisted=client":        "write ?",
		closed + "hosts=a&id=3":         "add unlisted=client",
		"node:d?host=a":                 "is none of",
		closed + "hosts=":               "is empty",
		closed + "hosts":                "is empty",
		closed + "hosts=a,,c":           "entry 2",
		closed + "hosts=0.0.0.0":        "other machines can reach",
		closed + "hosts=a:1:2":          "want 1 or 3",
		closed + "hosts=a&hosts=b":      "exactly one value",
		closed + "hosts=a&port=9093":    "does not go with",
		closed + "hosts=a&id=0":         "from 1",
		closed + "hosts=a&id=2":         "none of the 1 hosts",
		closed + "hosts=a,-&id=2":       "none of the 2 hosts",
		"kafka://a?secret-file=s&tls=0": "contradicts",
		"kafka://a?secret-file=s&ca=x":  "contradicts",
		"zk://a":                        "no known form",
		"node:d?secret-file=" + line:    "save that in a file",
		line:                            "save that in a file",
	} {
		_, err := MQ.Parse(text)
		require.ErrorContains(t, err, want, text)
		require.False(t, secret.AppearsIn(err.Error()), text)
	}
}

func TestOwnID(t *testing.T) {
	a, err := MQ.Parse("node:d?secret-file=s&hosts=shop-1.bus,shop-10.bus.,C:9093,10.0.0.1,db.east,db.west")
	require.NoError(t, err)
	for machine, want := range map[string]int{
		"shop-1": 1, "shop-10": 2, "shop-10.bus.prod.svc": 2, "c.example": 3, "db.west": 6,
		"shop": 0, "shop-1.other": 0, "10": 0, "db": 0, "": 0,
	} {
		id, err := a.Node.ownID(func() (string, error) { return machine, nil })
		require.Equal(t, want, id, machine)
		if want == 0 {
			require.ErrorContains(t, err, "add id=N")
		}
	}
}

func TestDirectoryOfAnotherNode(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "zk-2"), 0o700))
	for options, want := range map[string]string{"": "write hosts=", "?hosts=a,b,c&id=3&secret-file=s": "(id=2)"} {
		a, err := MQ.Parse("node:" + dir + options)
		require.NoError(t, err)
		_, err = a.Member()
		require.ErrorContains(t, err, want)
	}
	require.NoFileExists(t, filepath.Join(dir, OwnSecretFile))
}

func TestPlantedFilesInAWorldWritableDirectory(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("a mode does not say who may write")
	}
	known := filepath.Join(t.TempDir(), "known")
	require.NoError(t, secret.Keep(known))

	for name, plant := range map[string]func(string) error{
		OwnSecretFile: func(path string) error { return os.Link(known, path) },
		"zk-1":        func(path string) error { return os.Symlink(t.TempDir(), path) },
	} {
		dir := t.TempDir()
		require.NoError(t, os.Chmod(dir, 0o777))
		require.NoError(t, plant(filepath.Join(dir, name)))
		a, err := ZK.Parse("node:" + dir)
		require.NoError(t, err)
		_, err = a.Member()
		require.ErrorContains(t, err, "every user may write", name)

		require.NoError(t, os.Remove(filepath.Join(dir, name)))
		for range 2 {
			_, err = a.Member()
			require.NoError(t, err)
		}
	}
}

// After the hosts were reordered, two machines have a zk-1. The errors must tell which of them has the data.
func TestDirectoryOfANodeThatOnlyWaited(t *testing.T) {
	for name, want := range map[string]string{
		"zk-1/myid":       "only waited",
		"zk-1/epochs":     "has the data",
		"zk-1/snapshot.1": "has the data",
		"mq-1":            "has the data",
	} {
		dir := t.TempDir()
		require.NoError(t, os.MkdirAll(filepath.Join(dir, "zk-1", "log"), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
		a, err := MQ.Parse("node:" + dir + "?hosts=b,a,c&id=2&secret-file=s")
		require.NoError(t, err)
		_, err = a.Member()
		require.ErrorContains(t, err, want, name)
	}
}

// No accepted address opens a port beyond loopback without a given secret, or has an id outside its hosts.
func FuzzNode(f *testing.F) {
	f.Add("node:d?hosts=a,-,[::1]:7:8:9&id=3&listen=::&secret-file=s")
	f.Add("node:///d?port=7:8")
	f.Add("zk://a:1,b/x?secret-file=s")
	f.Fuzz(func(t *testing.T, text string) {
		for _, syntax := range []Syntax{MQ, ZK} {
			a, err := syntax.Parse(text)
			if err != nil {
				require.ErrorContains(t, err, syntax.forms)
			}
			if a.Node == nil {
				continue
			}

			require.NotEmpty(t, a.Dir)
			require.LessOrEqual(t, a.Node.ID, len(a.Node.Hosts))
			for _, h := range a.Node.Hosts {
				again, err := ParseHost(h.String())
				require.NoError(t, err)
				require.Equal(t, h, again)
				require.True(t, a.SecretFile != "" || (a.Node.listenHost(h) == loneHost && a.Node.Listen == ""))
			}
		}
	})
}
