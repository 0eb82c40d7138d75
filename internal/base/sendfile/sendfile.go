package sendfile

import "os"

// Source is an optional interface of a vfs.File. A wrapper that changes the bytes, or must see every read, must not
// implement it.
type Source interface {
	// SendfileSource returns the OS file that has the same bytes at the same offsets, or nil.
	SendfileSource() *os.File
}

// Of returns the file from which Send can send the bytes of f, or nil.
func Of(f any) *os.File {
	if s, ok := f.(Source); ok && supported {
		return s.SendfileSource()
	}
	return nil
}
