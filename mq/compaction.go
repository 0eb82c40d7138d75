package mq

import "time"

// CompactionStats tells how far a broker is with the compaction of its logs. The counters begin at zero when the broker starts.
type CompactionStats struct {
	// Topic and Partition name the log that is being compacted; Topic is empty if none is.
	Topic     string
	Partition int32
	// DirtyBytes is the size of the full segments that had not been compacted when the broker last looked at all its logs.
	DirtyBytes int64
	// Runs counts the compactions that have ended, Failures those that ended with an error. The broker logs it and tries again.
	Runs, Failures int64
	// BytesRead grows while a compaction goes on; RecordsRemoved and Time, which includes pauses, when it ends.
	BytesRead, RecordsRemoved int64
	Time                      time.Duration
}

// CompactionStats returns the progress of compaction. It does not touch the disk.
func (b *Broker) CompactionStats() CompactionStats {
	return CompactionStats(b.broker.CompactionStats())
}
