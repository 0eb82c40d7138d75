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

	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server with an empty disk may be new, or may have lost entries that it has acknowledged. Only in the first case is
// it safe to let it vote at once. To tell the two apart, a data directory has a file that lists the servers whose votes
// have counted. It holds their ids, from 1 to 255, in ascending order, such as "1 2 3 \n".

// Voters returns the servers whose votes have counted for the history in dir. known is false for a directory from an
// older release, until its server has met a leader.
func Voters(fsys vfs.FS, dir string) (ids []zab.ServerID, known bool, err error) {
	return readVoters(fsys, filepath.Join(dir, votersFile))
}

func readVoters(fsys vfs.FS, path string) (ids []zab.ServerID, known bool, err error) {
	data, err := readSmall(fsys, path, clusterdir.VotersBytesMax)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, err
	}
	for word := range strings.FieldsSeq(string(data)) {
		id, err := strconv.ParseUint(word, 10, 8)
		outOfOrder := len(ids) > 0 && zab.ServerID(id) <= ids[len(ids)-1]
		if err != nil || id == 0 || outOfOrder {
			break // the comparison below reports the damage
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

// SetVoters records the servers whose votes count from now on. It must return before anything is proposed to them,
// because a server that is not listed is assumed to have acknowledged nothing, so that the loss of its disk is
// harmless. It may run concurrently with all other methods.
func (s *Store) SetVoters(ids []zab.ServerID) error {
	return vfs.WriteFile(s.cfg.FS, s.path(votersFile), votersText(ids))
}
