package main

import "time"

const roundTrip = 50 * ms

// distance separates three members with TLS. Clients are next to their member.
func distance() {
	delayedNetwork(roundTrip)
	members := newCluster(3, farHost, true)
	members.start()
	time.Sleep(2 * second)
	gets, single := get(members[1].Client, "quiet"), &times{}
	for range 20 {
		single.measure(gets)
	}
	report("a follower's read, round trips", single.ms(50)/float64(roundTrip/ms))
	stop := inBackground(200, gets)
	time.Sleep(3 * second)
	report("the same among 200 reads/s", stop().ms(50)/float64(roundTrip/ms))

	away := members[2]
	away.stop()
	fill(members[0], "big/", 11_000, 10_000, 1, 300)
	report("starting and catching up with 110 MB, s", seconds(func() { away.start(); away.awaitReads() }))
}
