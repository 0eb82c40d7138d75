package repair

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/storage/damagedlog"
)

// oldFiles are a replica's damaged files, which are kept aside while a new copy of the log is fetched from the leader.
// They may hold the only copy of some records. So before the Repairer deletes them, it compares their readable batches
// with the new copy, and saves what that lacks (verify.go). The files stay open from one round of Repairer.Run to the
// next.
type oldFiles struct {
	reader         *damagedlog.Reader // nil unless the files are open
	comparedOffset int64              // the batches below this offset have been compared with the new copy
	missing        damagedlog.Missing // what the new copy lacks of those batches
	saved          bool               // the missing records have been copied to a file for the operator (package setaside)
	keep           bool               // that file may lack some of them, so the old files must not be deleted
}

func (c *newCopy) openOldFiles() (err error) {
	if c.old.reader == nil {
		c.old.reader, err = c.dir.OpenDamaged(c.key)
	}
	return err
}

func (o *oldFiles) close() {
	if o.reader != nil {
		o.reader.Close()
		o.reader = nil
	}
}

// closeFinished closes the old files of the repairs that have ended. previous has the copies that were under way in the
// last round of Repairer.Run, and current those that still are.
func closeFinished(previous, current []*newCopy) {
	for _, c := range previous {
		if c.old.reader != nil && !slices.Contains(current, c) {
			c.old.close()
		}
	}
}
