package walcli

import (
	"context"
	"errors"
	"io"
	"path/filepath"

	"github.com/vivarium-go/vivarium/mq"
)

// NotePendingReplay is for a command that reads a part of a broker's data directory as it is. It tells the user if
// the last records may be only in the redo log, and fails if a later release has written the directory.
func NotePendingReplay(ctx context.Context, path string, out io.Writer) (unknownVersion error) {
	dir, _ := filepath.Abs(path) // "" has no parents
	for !isBrokerDir(dir) {
		if dir == filepath.Dir(dir) {
			return nil
		}
		dir = filepath.Dir(dir)
	}
	mq.CheckDataDir(ctx, filepath.Join(dir, "redo"), func(_, summary string, err error) {
		_, _ = io.WriteString(out, summary)
		if errors.Is(err, errors.ErrUnsupported) {
			unknownVersion = err
		}
	})
	return unknownVersion
}
