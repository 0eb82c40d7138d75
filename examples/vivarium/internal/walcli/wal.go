package walcli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"

	"github.com/vivarium-go/vivarium/examples/vivarium/internal/cmdline"
	"github.com/vivarium-go/vivarium/wal"
)

// dumpBytesMax is how much of a payload wal dump shows.
const dumpBytesMax = 64

// Run inspects data that no process has open. "check" verifies the logs and data directories below some paths, and
// "dump" prints the records of one log.
func Run(ctx context.Context, args []string, stdout, _ io.Writer) error {
	if len(args) >= 2 && args[0] == "check" {
		return checkData(ctx, args[1:], stdout)
	}
	if len(args) != 2 || args[0] != "dump" {
		return fmt.Errorf("%w: wal check DIR… | wal dump DIR", cmdline.ErrUsage)
	}
	if _, err := os.Stat(args[1]); err == nil && !isLog(args[1]) {
		return fmt.Errorf("%s is no log; wal check lists the logs below it", args[1])
	}
	l, err := wal.Open(args[1], wal.Config{ReadOnly: true})
	if err != nil {
		return err
	}
	for r, readErr := range l.All(0) {
		if err = errors.Join(readErr, ctx.Err()); err != nil {
			break
		}
		shown, more := r.Payload, ""
		if len(shown) > dumpBytesMax {
			shown, more = shown[:dumpBytesMax], "…"
		}
		fmt.Fprintf(stdout, "%#x %d %s%s\n", r.Key, len(r.Payload), strconv.Quote(string(shown)), more)
	}
	return errors.Join(err, l.Close())
}
