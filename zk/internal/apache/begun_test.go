package apache

import (
	"maps"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// A server was killed, or its disk was full, while it created a log, so that log holds no acknowledged transaction.
// Releases 3.8 and 3.9 open some of these logs.
func TestTornLogHeader(t *testing.T) {
	header := logFile()
	for name, data := range map[string][]byte{
		"empty": {}, "a byte": header[:1], "its magic number": header[:4], "most of a header": header[:15], "a header": header, "what was preallocated": make([]byte, 4096),
		"a part of a header, and what was preallocated": append(header[:3:3], make([]byte, 4096)...),
	} {
		dir := version2(t)
		dir["log.1f"] = &fstest.MapFile{Data: data}
		im, err := Load(dir, dir)
		require.NoError(t, err, name)
		require.Equal(t, want(t), dump(im), name)

		dir["log.21"] = &fstest.MapFile{Data: logFile(txn(0x21, jute.OpCreate, create("/late")))}
		_, err = Load(dir, dir)
		if len(data) != len(header) { // which has told what it has to tell
			require.ErrorContains(t, err, "log.1f: corrupt file: an incomplete header", name)
		}
	}
	dir := version2(t)
	clear(dir["log.12"].Data[:16])
	_, err := Load(dir, dir)
	require.ErrorContains(t, err, "log.12: corrupt file: at byte 0: it begins with 00000000", "there are transactions behind it")
}

// The oldest remaining log may be numbered like an ensemble's first log without being the first.
func TestLogsWithoutTheirBeginning(t *testing.T) {
	const first = 1<<32 | 1
	child := func(path string, cversion int32) []byte {
		b := create(path)
		return jute.AppendInt32(b[:len(b)-4], cversion)
	}
	for _, c := range []struct {
		txn  []byte
		want string
	}{
		{txn(first, jute.OpCreate, child("/a", 1)), ""},
		{txn(first, jute.OpCreate, child("/a", 2)), `the transaction that created "/a" is in none of the logs, and there is no snapshot`},
		{txn(first, jute.OpCreate, child("/a/b", 1)), `the transaction that created "/a/b" is in none of the logs`},
		{txn(first, jute.OpDelete, jute.AppendBuffer(nil, []byte("/a"))), `the transaction that created "/a" is in none of the logs`},
	} {
		dir := fstest.MapFS{"log.100000001": &fstest.MapFile{Data: logFile(c.txn)}}
		im, err := Load(dir, dir)
		if c.want != "" {
			require.ErrorContains(t, err, c.want)
			continue
		}
		require.NoError(t, err)
		require.Len(t, im.Nodes, 5)
	}
	dir := fstest.MapFS{"log.200000001": &fstest.MapFile{Data: logFile(txn(2<<32|1, jute.OpCreate, child("/a", 1)))}}
	_, err := Load(dir, dir)
	require.ErrorContains(t, err, "the logs do not begin with the first transaction")
}

// The operator may have swapped the server's two directories.
func TestSides(t *testing.T) {
	all, snapshots, logs := version2(t), version2(t), version2(t)
	maps.DeleteFunc(snapshots, func(name string, _ *fstest.MapFile) bool { return name[0] == 'l' })
	maps.DeleteFunc(logs, func(name string, _ *fstest.MapFile) bool { return name[0] == 's' })
	for _, named := range [][2]fstest.MapFS{{snapshots, logs}, {logs, snapshots}, {all, {}}, {{}, all}, {all, logs}, {snapshots, all}, {all, snapshots}, {logs, all}} {
		s, l, err := Sides(named[0], named[1])
		require.NoError(t, err)
		im, err := Load(s, l)
		require.NoError(t, err)
		require.Equal(t, want(t), dump(im))
	}
}

func TestBeyond(t *testing.T) {
	im, err := Load(version2(t), version2(t))
	require.NoError(t, err)
	for name, dir := range map[string]fstest.MapFS{
		"":            version2(t),
		"snapshot.1f": {"snapshot.1f": &fstest.MapFile{}},
		"log.1f":      {"log.1f": &fstest.MapFile{Data: logFile(txn(0x1f, jute.OpCreate, create("/late")))}},
		"log.3":       {"log.3": &fstest.MapFile{Data: logFile(txn(3, jute.OpCreate, create("/a")), txn(0x1f, jute.OpCreate, create("/late")))}},
	} {
		got, err := im.Beyond(dir)
		require.NoError(t, err)
		require.Equal(t, name, got)
	}
}
