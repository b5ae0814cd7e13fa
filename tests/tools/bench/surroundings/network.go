package main

// Members listen on nearHost, and call each other on farHost. A TUN device returns each packet late, with
// its addresses exchanged, which keeps the checksums valid. So TCP itself sees the delay, without netem.

import (
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const (
	nearHost = "192.0.2.1"
	farHost  = "192.0.2.2"
	mtu      = 8500
)

func delayedNetwork(roundTrip time.Duration) {
	tun := must(unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0))
	request := must(unix.NewIfreq("far"))
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	check(unix.IoctlIfreq(tun, unix.TUNSETIFF, request))
	run("ip", "address", "add", nearHost, "dev", "far")
	run("ip", "link", "set", "far", "up", "mtu", fmt.Sprint(mtu), "txqueuelen", "20000")
	run("ip", "route", "add", farHost, "dev", "far", "congctl", "cubic")

	type packet struct {
		data []byte
		due  time.Time
	}
	underWay := make(chan packet, 100_000)
	go func() {
		for buffer := make([]byte, mtu); ; {
			if size, err := unix.Read(tun, buffer); err == nil && buffer[0]>>4 == 4 {
				data := slices.Concat(buffer[:12], buffer[16:20], buffer[12:16], buffer[20:size])
				underWay <- packet{data, time.Now().Add(roundTrip / 2)}
			}
		}
	}()
	go func() {
		for each := range underWay {
			sleepUntil(each.due)
			unix.Write(tun, each.data)
		}
	}()
}
