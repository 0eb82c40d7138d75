package mq

import (
	"context"

	"github.com/vivarium-go/vivarium/mq/internal/dircheck"
)

// CheckDataDir reads a stopped broker's files with their checksums, and changes nothing. path is a data directory on
// the operating system's disk, a path in one down to a partition (also a packed one, which has no directory of its
// own), or a copy of a partition's directory. CheckDataDir returns false for any other path.
//
// It calls checked for each log and file that it has read: with lines for people, which may be none, and with the
// damage or the reason why it could not be read. Files that it does not name are not checked. It ends early with ctx.
func CheckDataDir(ctx context.Context, path string, checked func(path, summary string, err error)) bool {
	return dircheck.Check(ctx, path, checked)
}
