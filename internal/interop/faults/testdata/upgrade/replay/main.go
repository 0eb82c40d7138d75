// Command replay replays a redo log, given its directory and its id. The tests of upgrades build it with a release.
package main

import (
	"log"
	"os"

	"github.com/vivarium-go/vivarium/wal"
)

func main() {
	lost := func(_ string, cause error) error { return cause }
	if err := wal.ReplayRedo(wal.RedoConfig{Dir: os.Args[1], Mark: os.Args[2], Lost: lost}); err != nil {
		log.Fatal(err)
	}
}
