package sendfile

import "os"

// Source is what a vfs.File may implement besides. A wrapper that changes the bytes, or has to see every read, does not.
type Source interface {
	// SendfileSource returns the file of the operating system that has the same bytes at the same places, or nil.
	SendfileSource() *os.File
}

// Of returns the file from which Send can send the bytes of f, or nil.
func Of(f any) *os.File {
	if s, ok := f.(Source); ok && supported {
		return s.SendfileSource()
	}
	return nil
}
