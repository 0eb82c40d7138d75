// Package volumetest tests whole clusters on the disks of laptops and containers: with other systems' rules for syncs,
// with open modes, and with other programs' files. It also counts their syncs. It has only tests.
package volumetest
