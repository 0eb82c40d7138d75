package txnlog

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// votersBytesMax bounds the file of voters.
const votersBytesMax = 4 << 10

// Voters returns whose votes have counted for the history in dir. It is not known of
// directories of older versions until they have met a leader.
func Voters(fsys vfs.FS, dir string) (ids []zab.ServerID, known bool, err error) {
	return readVoters(fsys, filepath.Join(dir, votersFile))
}

func readVoters(fsys vfs.FS, path string) (ids []zab.ServerID, known bool, err error) {
	data, err := readSmall(fsys, path, votersBytesMax)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, err
	}
	for word := range strings.FieldsSeq(string(data)) {
		id, err := strconv.ParseUint(word, 10, 8)
		if err != nil || id == 0 || (len(ids) > 0 && zab.ServerID(id) <= ids[len(ids)-1]) {
			break
		}
		ids = append(ids, zab.ServerID(id))
	}
	if !bytes.Equal(data, votersText(ids)) {
		return nil, false, damagef(path, "not a list of servers: %q", data)
	}
	return ids, true, nil
}

func votersText(ids []zab.ServerID) (text []byte) {
	for _, id := range slices.Sorted(slices.Values(ids)) {
		text = fmt.Appendf(text, "%d ", id)
	}
	return append(text, '\n')
}

// SetVoters notes whose votes count from now on. It must be durable before anything is
// proposed to them: who is not in it has never acknowledged any of the history, and may
// lose its disk without anybody's loss. It may run beside everything else.
func (s *Store) SetVoters(ids []zab.ServerID) error {
	return vfs.WriteFile(s.cfg.FS, s.path(votersFile), votersText(ids))
}
