//! The node's roots, and their health.

use super::*;

impl Hsm {
    /// Returns the id of the first of [`Hsm::roots`]. It identifies this node to others, and other
    /// nodes reseal domain keys for it.
    #[must_use]
    pub fn root_id(&self) -> RootId {
        self.first_root().id().clone()
    }

    /// Returns the provider of the first root.
    #[must_use]
    pub fn root(&self) -> Arc<dyn RootProvider> {
        Arc::clone(self.first_root().provider())
    }

    fn first_root(&self) -> Arc<WatchedRoot> {
        Arc::clone(&self.roots.read()[0])
    }

    /// Returns the roots of this node and their health, in the order in which they are tried.
    #[must_use]
    pub fn roots(&self) -> Vec<RootStatus> {
        self.roots.read().iter().map(|root| root.status()).collect()
    }

    /// Adds a root at the end of the list. Domain keys that are generated from now on get a copy
    /// for it. [`Hsm::copy_for_root`] makes a copy of an existing domain key.
    ///
    /// # Errors
    /// [`HsmError::DuplicateRoot`], [`HsmError::TooManyRoots`].
    pub fn add_root(&self, root: Arc<dyn RootProvider>) -> Result<(), HsmError> {
        let mut roots = self.roots.write();
        if roots.iter().any(|present| present.id() == root.identity()) {
            return Err(HsmError::DuplicateRoot(root.identity().clone()));
        }
        if roots.len() >= ROOTS_MAX {
            return Err(HsmError::TooManyRoots { roots_max: ROOTS_MAX });
        }
        roots.push(WatchedRoot::new(root));
        Ok(())
    }

    /// Removes a root. The caller must make sure that the other roots have copies of all domain
    /// keys.
    ///
    /// # Errors
    /// [`HsmError::NoSuchRoot`], [`HsmError::LastRoot`].
    pub fn remove_root(&self, id: &RootId) -> Result<(), HsmError> {
        let mut roots = self.roots.write();
        let at = roots.iter().position(|root| root.id() == id);
        let at = at.ok_or_else(|| HsmError::NoSuchRoot(id.clone()))?;
        if roots.len() == 1 {
            return Err(HsmError::LastRoot(id.clone()));
        }
        let last_success = roots.remove(at).health().last_success().unwrap_or_default();
        let success_ns = u64::try_from(last_success.as_nanos()).unwrap_or(u64::MAX);
        self.removed_root_success_ns.fetch_max(success_ns, Ordering::AcqRel);
        Ok(())
    }

    /// Returns all roots. Roots that failed their last probe come last.
    pub(super) fn roots_healthy_first(&self) -> Vec<Arc<WatchedRoot>> {
        let mut roots = self.roots.read().clone();
        roots.sort_by_key(|root| root.is_failing());
        roots
    }

    pub(super) fn find_root(&self, id: &RootId) -> Result<Arc<WatchedRoot>, HsmError> {
        let roots = self.roots.read();
        let root = roots.iter().find(|root| root.id() == id);
        root.cloned().ok_or_else(|| HsmError::NoSuchRoot(id.clone()))
    }

    /// Returns a task that probes every root each `probe_interval`. The caller spawns it. It ends
    /// when the HSM is dropped.
    ///
    /// If no root has responded correctly for `grace`, every use of a key fails with
    /// [`HsmError::RootsUnavailable`] until a root responds again. The failures may begin later
    /// than that, by at most one `probe_timeout` for each root. Open keys stay in memory meanwhile.
    /// After this call, no operation waits for a root longer than `operation_timeout`.
    ///
    /// A second such task for the same HSM ends at once.
    pub fn watch_roots(
        self: &Arc<Self>,
        clock: Arc<dyn RootClock>,
        config: RootWatchConfig,
    ) -> impl Future<Output = ()> + Send + 'static + use<> {
        let watch = RootWatch { clock: Arc::clone(&clock), config, started_at: clock.boot_now() };
        let is_first = self.watch.set(watch).is_ok();
        let hsm = Arc::downgrade(self);
        async move {
            while is_first && let Some(hsm) = hsm.upgrade() {
                hsm.probe_roots().await;
                let pause = hsm.next_probe_delay();
                drop(hsm);
                clock.sleep(pause).await;
            }
        }
    }

    /// Probes every root now. Does nothing before [`Hsm::watch_roots`] is called.
    pub(crate) async fn probe_roots(&self) {
        let Some(watch) = self.watch.get() else { return };
        let roots = self.roots.read().clone();
        for root in roots {
            let limit = watch.config.probe_timeout;
            root.probe(&*watch.clock, limit, &*self.entropy, &self.probe_arena).await;
            self.update_availability(watch);
        }
    }

    /// Updates whether keys may be used.
    fn update_availability(&self, watch: &RootWatch) {
        // In a statement of its own, so that the lock is free again for `last_success`.
        let all_failing = self.roots.read().iter().all(|root| root.is_failing());
        let unavailable = all_failing
            && watch.clock.boot_now().saturating_sub(self.last_success(watch)) > watch.config.grace;
        self.roots_unavailable.store(unavailable, Ordering::Release);
    }

    /// Returns when a root last responded correctly, or when the watch began if that is later.
    fn last_success(&self, watch: &RootWatch) -> Duration {
        let latest = self.roots.read().iter().filter_map(|root| root.health().last_success()).max();
        let removed = Duration::from_nanos(self.removed_root_success_ns.load(Ordering::Acquire));
        latest.unwrap_or(watch.started_at).max(watch.started_at).max(removed)
    }

    /// Returns how long keys stay usable if no root responds any more. `None` before
    /// [`Hsm::watch_roots`].
    #[must_use]
    pub fn grace_left(&self) -> Option<Duration> {
        let watch = self.watch.get()?;
        let silent = watch.clock.boot_now().saturating_sub(self.last_success(watch));
        Some(watch.config.grace.saturating_sub(silent))
    }

    /// Returns one probe interval, or the rest of the grace period if that is shorter.
    fn next_probe_delay(&self) -> Duration {
        let Some(watch) = self.watch.get() else { return Duration::ZERO };
        let interval = watch.config.probe_interval.max(Duration::from_millis(10));
        let end = self.last_success(watch) + watch.config.grace + Duration::from_millis(1);
        match end.saturating_sub(watch.clock.boot_now()) {
            Duration::ZERO => interval,
            left => left.min(interval),
        }
    }

    /// Checks whether keys may be used on this node now. Readiness probes use it as well.
    /// [`Hsm::roots`] has the details.
    ///
    /// # Errors
    /// [`HsmError::RootsUnavailable`], the same error that every use of a key returns.
    pub fn check_available(&self) -> Result<(), HsmError> {
        if self.roots_unavailable.load(Ordering::Acquire) {
            self.unavailable_error()
        } else if self.faults.of_memory.load(Ordering::Relaxed) >= MEMORY_FAULTS_MAX {
            Err(HsmError::FaultyMemory)
        } else {
            Ok(())
        }
    }

    #[cold]
    fn unavailable_error(&self) -> Result<(), HsmError> {
        let Some(watch) = self.watch.get() else { return Ok(()) };
        let reason = match self.first_root().health() {
            RootHealth::Failing { reason, .. } => reason,
            RootHealth::Healthy { .. } | RootHealth::Unknown => String::new(),
        };
        let grace = watch.config.grace;
        Err(HsmError::RootsUnavailable { since: self.last_success(watch), grace, reason })
    }

    /// Waits for a root, at most for the configured `operation_timeout`.
    pub(super) async fn with_timeout<T>(
        &self,
        operation: RootFuture<'_, T>,
    ) -> Result<T, RootError> {
        match self.watch.get() {
            Some(watch) => {
                with_timeout(&*watch.clock, watch.config.operation_timeout, operation).await
            }
            None => operation.await,
        }
    }

    /// Wraps a domain key with a root, then unwraps the copy to check it. So a copy that does not
    /// open is detected now, and not when it is the only copy left.
    pub(super) async fn wrap(
        &self,
        root: &WatchedRoot,
        id: DomainKeyId,
        secret: &Secret,
    ) -> Result<RootCopy, HsmError> {
        let aad = wrap_aad(id);
        let sealed = self.with_timeout(root.provider().wrap(secret, &aad)).await?;
        let unwrapped = root.provider().unwrap(&sealed, &aad, &self.probe_arena);
        let unwrapped = self.with_timeout(unwrapped).await?;
        if !self.crypto.equal(secret.expose(), unwrapped.expose()) {
            return Err(RootError::RoundTripMismatch(root.id().clone()).into());
        }
        Ok(RootCopy { root: root.id().clone(), sealed })
    }
}
