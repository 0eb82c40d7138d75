// Package datadir works on a server's data directory while the server is stopped: it imports, restores, exports, checks
// and repairs it. Package txnlog knows the files, and this package adds the tree that they hold.
package datadir
