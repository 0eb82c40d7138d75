// Package mountid tells one mount of a file system from the next.
//
// What a process wrote and did not sync outlives the process in the page cache. It does not outlive the mount: a disk
// that is detached and attached again has lost it, although the machine has kept running.
package mountid
