// Package sendfile has the kernel copy a part of a file to a socket, on Linux. Unlike io.Copy it does not use the
// file's position, so that many connections share one descriptor.
package sendfile
