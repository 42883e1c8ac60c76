// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.20;

import {ERC20} from "@openzeppelin/contracts/token/ERC20/ERC20.sol";

/// Stands in for USDC. The account that deploys it owns the supply.
contract Dollar is ERC20("USD Coin", "USDC") {
    constructor() {
        _mint(msg.sender, 1e30);
    }

    function decimals() public pure virtual override returns (uint8) {
        return 6;
    }

    /// Makes two transfers in one transaction, as an exchange's batch of withdrawals does.
    function transferTwice(address to, uint256 first, uint256 second) external {
        transfer(to, first);
        transfer(to, second);
    }

    /// Makes `count` transfers of `each`, and then one of `last`.
    function transferBehindCrowd(address to, uint256 count, uint256 each, uint256 last) external {
        for (uint256 index = 0; index < count; index++) {
            transfer(to, each);
        }
        transfer(to, last);
    }
}

contract Euro is Dollar {
    function symbol() public pure override returns (string memory) {
        return "EURC";
    }
}

contract FineDollar is Dollar {
    function decimals() public pure override returns (uint8) {
        return 18;
    }
}
