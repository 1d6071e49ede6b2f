"""The tiers of tests: which test is in which (`selection`), and how a tier runs (`run`)."""
