//go:build !unix

package opendir

import "io/fs"

// isOpen reports whether every user may write to a directory. On this system a file's mode does not tell, so no
// directory counts as open.
func isOpen(fs.FileInfo) bool { return false }

// ownerAndLinks stands in for a file's user id and number of hard links, which matter only in an open directory.
func ownerAndLinks(fs.FileInfo) (owner, links int) { return 0, 1 }
