//go:build !unix

package opendir

import "io/fs"

// isOpen returns false: a mode does not say who may write on this system.
func isOpen(fs.FileInfo) bool { return false }

func ownerAndLinks(fs.FileInfo) (owner, links int) { return 0, 1 }
