//go:build !linux

package reserve

import "os"

// allocate returns false: on this system only a write takes space for certain.
func allocate(*os.File, int64, int64) bool { return false }
