-- Those who answer requests see what waits for them, the nearest legal date first, however much else is open.

CREATE SCHEMA desk;
