//go:build !linux

package bulkio

import "io/fs"

// volume is a file system that cannot be synced as a whole.
type volume struct{}

func (*volume) open(string) func() error      { return nil }
func (*volume) holds(fs.FileInfo, error) bool { return false }
func (*volume) close()                        {}
