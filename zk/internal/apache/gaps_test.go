package apache

import (
	"bytes"
	"encoding/binary"
	"hash/adler32"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

func txn(zxid int64, op jute.OpCode, body []byte) []byte {
	b := jute.AppendInt64(nil, 0)
	b = jute.AppendInt32(b, 0)
	b = jute.AppendInt64(b, zxid)
	b = jute.AppendInt64(b, 1)
	b = jute.AppendInt32(b, int32(op))
	return append(b, body...)
}

func create(path string) []byte {
	b := jute.AppendBuffer(nil, []byte(path))
	b = jute.AppendBuffer(b, []byte("x"))
	b = jute.AppendInt32(b, 1)
	b = jute.AppendInt32(b, 31)
	b = jute.AppendBuffer(b, []byte("world"))
	b = jute.AppendBuffer(b, []byte("anyone"))
	b = append(b, 0)
	return jute.AppendInt32(b, -1)
}

func logFile(txns ...[]byte) []byte {
	log := binary.BigEndian.AppendUint32(nil, logMagic)
	log = append(log, 0, 0, 0, fileVersion, 0, 0, 0, 0, 0, 0, 0, 0)
	for _, t := range txns {
		log = binary.BigEndian.AppendUint64(log, uint64(adler32.Checksum(t)))
		log = append(append(binary.BigEndian.AppendUint32(log, uint32(len(t))), t...), endOfRecord)
	}
	return log
}

// A learner logged up to 0x1e, saved the leader's snapshot at 0x50, and began a new log. That snapshot is damaged, so
// the transactions in between are lost and the import must fail.
func TestHoleBetweenLogs(t *testing.T) {
	dir := version2(t)
	dir["snapshot.50"] = &fstest.MapFile{Data: dir["snapshot.11"].Data[:700]}
	_, err := Load(dir, dir)
	require.ErrorContains(t, err, "snapshot.50")
	dir["log.51"] = &fstest.MapFile{Data: logFile(txn(0x51, jute.OpCreate, create("/late")))}
	_, err = Load(dir, dir)
	require.ErrorContains(t, err, "snapshot.50")
}

// A server was killed while it wrote a transaction, started again and went on in the next file, as Apache's does.
func TestTornThenNextLog(t *testing.T) {
	dir := version2(t)
	log := bytes.TrimRight(dir["log.12"].Data, "\x00")
	torn := txn(0x1f, jute.OpCreate, create("/torn"))
	log = binary.BigEndian.AppendUint64(log, uint64(adler32.Checksum(torn)))
	log = append(binary.BigEndian.AppendUint32(log, uint32(len(torn))), torn[:20]...)
	log = append(log, make([]byte, 4096)...)
	dir["log.12"].Data = log
	dir["log.1f"] = &fstest.MapFile{Data: logFile(txn(0x1f, jute.OpCreate, create("/late")))}
	im, err := Load(dir, dir)
	require.NoError(t, err)
	require.EqualValues(t, 0x1f, im.Zxid)
	require.NotNil(t, im.Nodes["/late"])
}

// A bad record that an intact transaction follows is not the end of the log, however the record looks.
func TestDamageBeforeIntactTransactions(t *testing.T) {
	damages := map[string]func(record []byte){
		"zeroed":          func(record []byte) { clear(record) },
		"negative length": func(record []byte) { record[8] |= 0x80 },
		"no end marker":   func(record []byte) { record[len(record)-1] = 0 },
	}
	followers := map[string][]byte{
		"create":       txn(0x20, jute.OpCreate, create("/late")),
		"closeSession": txn(0x20, jute.OpCloseSession, nil), // the shortest transaction
	}
	first := txn(0x1f, jute.OpCreate, create("/damaged"))
	for damageName, damage := range damages {
		for followerName, follower := range followers {
			t.Run(damageName+"/"+followerName, func(t *testing.T) {
				log := append(logFile(first, follower), make([]byte, 4096)...)
				damage(log[headerBytes:len(logFile(first))])
				dir := version2(t)
				dir["log.1f"] = &fstest.MapFile{Data: log}
				_, err := Load(dir, dir)
				require.ErrorContains(t, err, "log.1f: corrupt file: at byte 16")
			})
		}
	}
}

// The name of a later log shows that transactions are missing before it, although every snapshot is readable.
func TestMissingLog(t *testing.T) {
	for name, lose := range map[string]func(fstest.MapFS){
		"after the snapshot": func(d fstest.MapFS) { delete(d, "log.1"); delete(d, "log.12") },
		"between two logs":   func(d fstest.MapFS) { delete(d, "log.12") },
		"zeroed records":     func(d fstest.MapFS) { clear(d["log.12"].Data[headerBytes:]) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := version2(t)
			dir["log.1f"] = &fstest.MapFile{Data: logFile(txn(0x1f, jute.OpCreate, create("/late")))}
			lose(dir)
			_, err := Load(dir, dir)
			require.ErrorContains(t, err, "log.1f: the transactions between 0x11 and this log are missing")
		})
	}
}
